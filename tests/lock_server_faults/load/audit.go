package load

import (
	"slices"
	"sync/atomic"
	"time"

	"tenure/tests/lock_server_faults/history"
	"tenure/tests/lock_server_faults/lab"
)

const auditors = 16

// insist repeats an attempt until it succeeds, for the Timeout at most.
func (u *user) insist(what, name string, attempt func() bool) bool {
	for began := lab.Now(); !attempt(); {
		if lab.Now()-began > lab.Timeout {
			u.complain("%s: waited %v for %s", name, lab.Timeout, what)
			return false
		}
	}
	return true
}

// inParallel visits all locks, until a visit returns false.
func (w *Workload) inParallel(locks []*lock, visit func(*user, *lock) bool) {
	var next atomic.Int64
	for range auditors {
		w.spawn(func(u *user) {
			for i := int(next.Add(1)) - 1; i < len(locks); i = int(next.Add(1)) - 1 {
				if !visit(u, locks[i]) {
					next.Store(int64(len(locks)))
				}
			}
		})
	}
	w.running.Wait()
}

// Audit runs after the fault, on a stopped workload. It adds to the history the state of every name that was used, and
// an attempt to take it. It returns the number of locks from before the fault that their holders could still renew.
func (w *Workload) Audit() (survivors int) {
	var renewed atomic.Int64
	w.inParallel(w.kept, func(u *user, l *lock) bool {
		return u.insist("a renewal", l.name, func() bool {
			outcome := u.renew(l)
			if outcome == history.Yes {
				renewed.Add(1)
			}
			return isDefinite(outcome)
		})
	})
	w.inParallel(w.names(), (*user).audit)
	return int(renewed.Load())
}

// names lists the names that clients have asked for.
func (w *Workload) names() (names []*lock) {
	for name, operations := range history.ByName(w.operations) {
		if i := slices.IndexFunc(operations, func(o history.Operation) bool {
			return o.Kind == history.Acquire && o.Outcome != history.Failed
		}); i >= 0 {
			names = append(names, &lock{name: name, ttl: operations[i].TTL})
		}
	}
	return names
}

func (u *user) audit(l *lock) bool {
	return u.insist("a read", l.name, func() bool { return isDefinite(u.read(l.name, true).Outcome) }) &&
		(l.ttl != time.Second || u.awaitEnd(l)) &&
		u.insist("an acquire", l.name, func() bool {
			taken, outcome := u.acquire(l.name, l.ttl, false)
			if outcome == history.Yes && taken.token == 0 {
				u.verify(taken)
			}
			if outcome == history.No && l.ttl != 0 {
				u.checkTTL(l)
			}
			return isDefinite(outcome)
		})
}

// checkTTL covers the locks that are too long to wait for. A failover may extend them, but by far less than this allows.
func (u *user) checkTTL(l *lock) {
	reply, _ := u.do(l.name, "PTTL", l.name)
	if reply.Integer == -1 || reply.Integer > 2*l.ttl.Milliseconds() {
		u.complain("%s: PTTL is %v for a lock of %v", l.name, reply, l.ttl)
	}
}

func (u *user) awaitEnd(l *lock) bool {
	return u.insist("the lock to expire", l.name, func() bool {
		outcome := u.read(l.name, true).Outcome
		if outcome == history.Yes {
			time.Sleep(50 * time.Millisecond)
		}
		return outcome == history.No
	})
}

// AwaitExpiry watches the keepers' locks with that TTL until they end. The workload is stopped.
func (w *Workload) AwaitExpiry(ttl time.Duration) {
	w.inParallel(slices.DeleteFunc(slices.Clone(w.kept), func(l *lock) bool { return l.ttl != ttl }), (*user).awaitEnd)
}
