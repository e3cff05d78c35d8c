package load

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"tenure/tests/lock_server_faults/history"
)

// keep holds one lock across the fault, and tries to take it a second time. Half of the keepers renew their locks. A lock
// that ends, as one of 1 s may, is acquired again.
func (u *user) keep(number int, ready func()) {
	name, ttl := fmt.Sprintf("{kept%d}", number), ttls[number%len(ttls)]
	renews := number/len(ttls)%2 == 0
	var held *lock
	for isFirst := true; !u.stopped.Load(); time.Sleep(100*time.Millisecond + rand.N(200*time.Millisecond)) {
		switch {
		case held == nil || rand.N(3) == 0:
			l, outcome := u.acquire(name, ttl, false)
			if outcome == history.No && held == nil {
				u.releaseOrphan(name)
			}
			if outcome != history.Yes {
				continue
			}
			held = l
			u.verify(held)
			if isFirst {
				u.mutex.Lock()
				u.kept = append(u.kept, held)
				u.mutex.Unlock()
				isFirst = false
				ready()
			}
		case renews && u.renew(held) == history.No, !renews && u.verify(held) == history.No:
			held = nil
		}
	}
}

// contendedName is a name that several clients want. It is replaced after some unknown outcomes or many attempts, because
// Porcupine's time is exponential in the former and its memory quadratic in the latter.
type contendedName struct{ wear atomic.Int64 }

const (
	wearLimit     = 1200
	wearOfUnknown = wearLimit / 4
)

// contend takes a name that others want too, holds it briefly and releases it. It leaves a few short locks to expire.
func (u *user) contend() {
	for ; !u.stopped.Load(); time.Sleep(rand.N(20 * time.Millisecond)) {
		number := rand.N(contendedNames)
		wear, ttl := &u.contended[number].wear, ttls[number%len(ttls)]
		name := fmt.Sprintf("{contended%d}:%d", number, wear.Add(1)/wearLimit)
		switch l, outcome := u.acquire(name, ttl, true); outcome {
		case history.Unknown:
			wear.Add(wearOfUnknown)
		case history.No:
			u.releaseOrphan(name)
		case history.Yes:
			u.verify(l)
			time.Sleep(rand.N(20 * time.Millisecond))
			if rand.N(2) == 0 {
				u.renew(l)
			}
			if ttl != time.Second || rand.N(20) != 0 {
				u.release(l)
			}
		}
	}
}

// write takes new names, and releases half of them. Nothing touches them again before the audit, so each grant or release
// that a fault undoes is found.
func (u *user) write() {
	for ; !u.stopped.Load(); time.Sleep(rand.N(30 * time.Millisecond)) {
		name := fmt.Sprintf("{fresh%d}:%d", rand.N(64), u.sequence.Add(1))
		if l, outcome := u.acquire(name, ttls[rand.N(len(ttls))], false); outcome == history.Yes && rand.N(2) == 0 {
			u.release(l)
		}
	}
}
