package load

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/resp"
)

// Ledger is a set of clients of one node whose commands must not run twice. They never reconnect, and know from the replies
// what their keys must hold. So they notice a command that ran twice, out of order, in spite of an error, or not at all.
type Ledger struct {
	address  string
	prefix   string // of all keys
	stopped  atomic.Bool
	running  sync.WaitGroup
	accounts []*account

	pushed, popped []string // by the producer and the consumer of the queue

	mutex    sync.Mutex
	served   []time.Duration // for each client, when it sent its latest command that ran
	commands int
	refusals int
	failures []lab.Failure
}

// StartLedger connects the clients.
func StartLedger(node *lab.Node) *Ledger {
	l := &Ledger{address: node.Address, prefix: fmt.Sprintf("ledger:%s:%d:", node.Name, lab.Now().Milliseconds())}
	for i, depth := range []int{1, 1, 1, 4, 4, 16} {
		a := &account{counterKey: fmt.Sprint(l.prefix, "counter", i), listKey: fmt.Sprint(l.prefix, "list", i)}
		l.accounts = append(l.accounts, a)
		l.spawn(func(t *teller) { a.transact(t, depth) })
	}
	l.spawn(l.produce)
	l.spawn(l.consume)
	for range 3 {
		l.spawn(l.lockAndUnlock)
	}
	return l
}

// teller is one client of a Ledger.
type teller struct {
	*Ledger
	connection *resp.Conn
	number     int
}

func (l *Ledger) connect() *teller {
	t := &teller{Ledger: l, connection: lab.Must(resp.Dial(l.address, lab.Timeout))}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	t.number, l.served = len(l.served), append(l.served, 0)
	return t
}

// spawn has a new client repeat a step, until its first failure.
func (l *Ledger) spawn(step func(*teller)) {
	t := l.connect()
	l.running.Add(1)
	go func() {
		defer l.running.Done()
		defer t.connection.Close()
		if failure := lab.Try(func() {
			for ; !l.stopped.Load(); time.Sleep(rand.N(10 * time.Millisecond)) {
				step(t)
			}
		}); failure != "" {
			lab.Logf("%s: %s", l.prefix, failure)
			l.mutex.Lock()
			defer l.mutex.Unlock()
			l.failures = append(l.failures, failure)
		}
	}()
}

// send fails unless each command gets a reply, or the error of a server that can't serve now.
func (t *teller) send(commands ...[]string) []resp.Reply {
	sent := lab.Now()
	replies, err := t.connection.Pipeline(lab.Timeout, commands)
	if err != nil {
		lab.Failf("no reply to %d commands from %v on: %v", len(commands), commands[0], err)
	}
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.commands += len(commands)
	for i, reply := range replies {
		if code := reply.Code(); code == "EXECABORT" || slices.Contains(expectedErrors, code) {
			t.refusals++
		} else if code != "" {
			lab.Failf("%v: %v", commands[i], reply)
		}
	}
	if replies[len(replies)-1].Kind != resp.Error {
		t.served[t.number] = sent
	}
	return replies
}

// insist repeats a command until it has run.
func (t *teller) insist(words ...string) (reply resp.Reply) {
	lab.Await(fmt.Sprint(words), func() bool {
		reply = t.send(words)[0]
		return reply.Kind != resp.Error
	})
	return reply
}

// produce is slower than consume, so that the consumer mostly waits.
func (l *Ledger) produce(t *teller) {
	item := strconv.Itoa(int(lab.Now()))
	if t.send([]string{"RPUSH", l.prefix + "queue", item})[0].Kind != resp.Error {
		l.pushed = append(l.pushed, item)
	}
	time.Sleep(20 * time.Millisecond)
}

func (l *Ledger) consume(t *teller) {
	if reply := t.send([]string{"BLPOP", l.prefix + "queue", "1"})[0]; len(reply.Items) == 2 {
		l.popped = append(l.popped, reply.Items[1].Text)
	}
}

// lockAndUnlock waits for a lock that others want too. The release shows whether the client had it.
func (l *Ledger) lockAndUnlock(t *teller) {
	name, value := l.prefix+"lock", fmt.Sprint(t.number, ":", int(lab.Now()))
	wait := []string{"20", "5000"}[rand.N(2)]
	reply := t.send([]string{"TENURE.LOCK", name, value, "PX", "3600000", "WAIT", wait})[0]
	if released := t.insist("TENURE.UNLOCK", name, value); (released.Integer == 1) != (reply.Kind == resp.Integer) {
		lab.Failf("TENURE.LOCK %s %s replied %v, and then TENURE.UNLOCK %v", name, value, reply, released)
	}
}

// IsServedSince reports whether each client has run a command that it sent after that time. It fails if a client has.
func (l *Ledger) IsServedSince(since time.Duration) bool {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if len(l.failures) > 0 {
		lab.Failf("a client of %s: %s", l.address, l.failures[0])
	}
	return slices.Min(l.served) >= since
}

// Close stops the clients, and compares the keys with the replies. It returns the numbers of commands and of errors.
func (l *Ledger) Close() (commands, refusals int) {
	l.stopped.Store(true)
	l.running.Wait()
	l.IsServedSince(0)
	t := l.connect()
	defer t.connection.Close()
	expect := func(want any, words ...string) {
		if reply := t.insist(words...); reply.String() != fmt.Sprint(want) {
			lab.Failf("%v is %v in the end, but %v by the replies", words, reply, want)
		}
	}
	for _, a := range l.accounts {
		expect(a.counter, "INCRBY", a.counterKey, "0")
		expect(a.list, "LRANGE", a.listKey, "0", "-1")
	}
	for i, item := range l.popped {
		if i >= len(l.pushed) || item != l.pushed[i] {
			lab.Failf("BLPOP gave %s as item %d of %squeue, but RPUSH has acknowledged %v", item, i, l.prefix, l.pushed[min(i, len(l.pushed)):])
		}
	}
	expect(l.pushed[len(l.popped):], "LRANGE", l.prefix+"queue", "0", "-1")
	expect("nil", "GET", l.prefix+"lock")
	return l.commands, l.refusals
}
