// Package history checks what clients saw against the promise of the lock server:
//
//   - An acknowledged lock has no second holder before its release or its deadline (the time of sending plus the TTL).
//   - The token of a lock never changes, and the tokens of a name rise.
//   - A lock that was released, or seen as expired, never comes back.
//   - All commands are linearizable. An error reply has no effect.
//
// Two independent checks do so: count.go counts each kind of violation, and model.go is the model for Porcupine.
// Both need a new value for each attempt to acquire, and one TTL for a lock and its renewals.
package history

import (
	"cmp"
	"fmt"
	"math"
	"time"
)

// Kind is the kind of a command.
type Kind string

const (
	Acquire Kind = "acquire"
	Renew   Kind = "renew"
	Release Kind = "release"
	Read    Kind = "read"
)

// Outcome is what the client learned.
type Outcome string

const (
	Yes     Outcome = "yes"     // granted, renewed or released; a read found a holder
	No      Outcome = "no"      // refused; a read found no holder
	Failed  Outcome = "failed"  // an error reply, or never sent: no effect
	Unknown Outcome = "unknown" // sent, but no reply: it may take effect at any later time
)

// Forever is the deadline of a lock without a TTL.
const Forever = time.Duration(math.MaxInt64)

// Servers count time in milliseconds.
const resolution = time.Millisecond

// Operation is one command with its reply. Times are on the monotonic clock that all clients share.
type Operation struct {
	Client       int
	Kind         Kind
	Name         string
	Value        string        // the value sent; of a read, the value found
	Token        int64         // the token that a renewal sent, or that a reply had; 0 if none
	TTL          time.Duration // 0 if none
	Call, Return time.Duration
	Outcome      Outcome
	Note         string // the command, the node and any error
}

// Deadline is the time before which the lock must not expire, after a successful acquire or renewal.
func (o Operation) Deadline() time.Duration {
	if o.TTL == 0 {
		return Forever
	}
	return o.Call + o.TTL - resolution
}

func (o Operation) String() string {
	return fmt.Sprintf("%.4f..%.4f client %d: %s %s value=%s token=%d ttl=%v: %s (%s)",
		o.Call.Seconds(), o.Return.Seconds(), o.Client, o.Kind, o.Name, o.Value, o.Token, o.TTL, o.Outcome, o.Note)
}

// ByCall orders operations by the time of sending.
func ByCall(a, b Operation) int { return cmp.Compare(a.Call, b.Call) }

// ByName splits a history into the histories of its names, which are independent.
func ByName(operations []Operation) map[string][]Operation {
	names := map[string][]Operation{}
	for _, o := range operations {
		names[o.Name] = append(names[o.Name], o)
	}
	return names
}
