package load

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"tenure/tests/lock_server_faults/history"
	"tenure/tests/lock_server_faults/lab"
)

// ttls are those of all locks; 0 is none.
var ttls = []time.Duration{time.Second, 30 * time.Second, time.Hour, 0}

const (
	keepers        = 32 // enough for each node of a cluster to have several
	contenders     = 8
	contendedNames = 8
	writers        = 6
)

// Workload is the clients of one scenario. roles.go has what they do under the fault, and audit.go what they do after it.
type Workload struct {
	addresses func() []string
	isRedis   bool // no tokens, and no TENURE.* commands
	sequence  atomic.Int64
	users     atomic.Int64
	orphans   sync.Map // the values of locks that may exist without a holder who knows
	contended [contendedNames]contendedName
	stopped   atomic.Bool
	running   sync.WaitGroup

	mutex      sync.Mutex
	operations []history.Operation
	errors     map[string]int
	complaints []string
	kept       []*lock // the first lock of each keeper
}

// Start starts the clients, and returns when the locks that are to be held across the fault are granted.
func Start(d *lab.Deployment) *Workload {
	w := &Workload{addresses: d.Addresses, isRedis: d.Mode == lab.Redis, errors: map[string]int{}}
	var ready atomic.Int64
	for i := range keepers {
		w.spawn(func(u *user) { u.keep(i, func() { ready.Add(1) }) })
	}
	for range contenders {
		w.spawn((*user).contend)
	}
	for range writers {
		w.spawn((*user).write)
	}
	d.Await("the first locks", func() bool { return ready.Load() == keepers })
	return w
}

func (w *Workload) spawn(role func(*user)) {
	w.running.Add(1)
	go func() {
		defer w.running.Done()
		u := &user{newClient(w.addresses), w, int(w.users.Add(1))}
		defer u.close()
		role(u)
	}()
}

// Stop ends the load. The locks stay as they are.
func (w *Workload) Stop() {
	w.stopped.Store(true)
	w.running.Wait()
}

func (w *Workload) add(o history.Operation, errorCode string) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.operations = append(w.operations, o)
	if errorCode != "" {
		w.errors[errorCode]++
	}
}

func (w *Workload) complain(format string, arguments ...any) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.complaints = append(w.complaints, fmt.Sprintf(format, arguments...))
}

// Errors counts the error replies with that code so far.
func (w *Workload) Errors(code string) int {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return w.errors[code]
}

// GrantsSince counts the locks that were asked for after that time, and granted.
func (w *Workload) GrantsSince(since time.Duration) (count int) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	// Operations are nearly in the order of their replies.
	for i := len(w.operations) - 1; i >= 0 && w.operations[i].Return > since-time.Second; i-- {
		if o := w.operations[i]; o.Kind == history.Acquire && o.Outcome == history.Yes && o.Call >= since {
			count++
		}
	}
	return count
}

// Results returns the history of a stopped workload, and the faults that a history does not show.
func (w *Workload) Results() ([]history.Operation, []string) { return w.operations, w.complaints }
