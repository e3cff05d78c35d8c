package load

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/resp"
)

// Writer takes a new lock, by a connection of its own.
type Writer func(name string) error

// NewWriter returns a Writer for a lock server. It connects at its first call, and again after it was disconnected.
func NewWriter(address string) Writer {
	var connection *resp.Conn
	return func(name string) (err error) {
		if connection == nil {
			if connection, err = resp.Dial(address, lab.Timeout); err != nil {
				return err
			}
		}
		reply, err := connection.Do(lab.Timeout, "SET", name, "x", "NX", "PX", "600000")
		if err != nil {
			connection.Close()
			connection = nil
		} else if !reply.IsOK() {
			err = errors.New(reply.String())
		}
		return err
	}
}

// Crowd is many clients that each take about two locks a second. The history does not have these commands.
type Crowd struct {
	size    int
	stopped atomic.Bool
	running sync.WaitGroup

	mutex    sync.Mutex
	since    time.Duration
	served   map[int]bool // the clients with a grant that they asked for after `since`
	longest  time.Duration
	failures []error
}

// StartCrowd returns when each client has had a lock.
func StartCrowd(writers []Writer) *Crowd {
	c := &Crowd{size: len(writers), served: map[int]bool{}}
	for number, write := range writers {
		c.running.Add(1)
		go func() {
			defer c.running.Done()
			for time.Sleep(rand.N(time.Second)); !c.stopped.Load(); time.Sleep(rand.N(time.Second)) {
				c.insist(number, write)
			}
		}()
	}
	c.awaitAll()
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.longest = 0
	return c
}

// insist asks for new locks until one is granted.
func (c *Crowd) insist(number int, write Writer) {
	for began := lab.Now(); !c.stopped.Load(); time.Sleep(25 * time.Millisecond) {
		err := write(fmt.Sprintf("crowd:%d:%d", number, lab.Now()))
		c.mutex.Lock()
		c.longest = max(c.longest, lab.Now()-began)
		if err != nil {
			c.failures = append(c.failures, err)
		} else if began >= c.since {
			c.served[number] = true
		}
		c.mutex.Unlock()
		if err == nil {
			return
		}
	}
}

func (c *Crowd) awaitAll() {
	c.mutex.Lock()
	c.since, c.served = lab.Now(), map[int]bool{}
	c.mutex.Unlock()
	lab.Await("a lock for each client of the crowd", func() bool {
		c.mutex.Lock()
		defer c.mutex.Unlock()
		return len(c.served) == c.size
	})
}

// Stop waits until each client has had one more lock. It returns the longest time that a client waited for a lock since
// StartCrowd returned, and all errors and disconnections.
func (c *Crowd) Stop() (longest time.Duration, failures []error) {
	c.awaitAll()
	c.stopped.Store(true)
	c.running.Wait()
	return c.longest, c.failures
}
