package history

import "time"

// Violation is a kind of broken promise.
type Violation string

const (
	TwoHolders      Violation = "two holders"
	Lost            Violation = "lost"
	Revived         Violation = "revived"
	ChangedToken    Violation = "changed tokens"
	FallingToken    Violation = "falling tokens"
	NotLinearizable Violation = "not linearizable"
)

// Violations lists all kinds, in the order of a report.
var Violations = []Violation{TwoHolders, Lost, Revived, ChangedToken, FallingToken, NotLinearizable}

// Finding is a violation, with the operations that prove it.
type Finding struct {
	Violation Violation
	Evidence  []Operation
}

// lock is all that is known about one value of a name.
type lock struct {
	value    string
	sent     time.Duration // when the acquire was sent
	first    *Operation    // the earliest reply that shows the lock
	tokens   []*Operation  // the replies that show its token
	deadline time.Duration // by the last acknowledged acquire or renewal
	release  *Operation    // the earliest release that may have had an effect
	retried  time.Duration // when the second such release was sent
}

// until is the end of the time in which the holder may rely on the lock.
func (l *lock) until() time.Duration {
	if l.release == nil {
		return l.deadline
	}
	return min(l.deadline, l.release.Call)
}

// isDeniedBy reports whether the reply to o, sent after the lock was known, shows that the lock has ended.
func (l *lock) isDeniedBy(o *Operation) bool {
	if o.Call <= l.first.Return {
		return false
	}
	if o.Outcome == Yes {
		return o.Value != l.value
	}
	return o.Outcome == No && (o.Kind == Read || o.Kind != Acquire && o.Value == l.value)
}

func locksOf(operations []Operation) []*lock {
	var known []*lock
	locks := map[string]*lock{}
	for i := range operations {
		o := &operations[i]
		l := locks[o.Value]
		if l == nil {
			l = &lock{value: o.Value, retried: Forever}
			locks[o.Value] = l
		}
		switch {
		case o.Kind == Acquire:
			l.sent = o.Call
		case o.Kind != Release || o.Outcome == Failed:
		case l.release == nil:
			l.release = o
		case o.Call < l.release.Call:
			l.release, l.retried = o, l.release.Call
		default:
			l.retried = min(l.retried, o.Call)
		}
		if o.Outcome != Yes {
			continue
		}
		if l.first == nil {
			known = append(known, l)
		}
		if l.first == nil || o.Return < l.first.Return {
			l.first = o
		}
		if o.Kind == Acquire || o.Kind == Renew {
			l.deadline = max(l.deadline, o.Deadline())
		}
		if o.Token != 0 {
			l.tokens = append(l.tokens, o)
		}
	}
	return known
}

// Count finds the violations in the history of one name: at most one of a kind for each lock. It reports only what
// follows from the order of replies, and leaves concurrent operations to Linearize.
func Count(operations []Operation) (findings []Finding) {
	locks := locksOf(operations)
	for _, l := range locks {
		add := func(violation Violation, earlier, later *Operation) {
			if later != nil {
				findings = append(findings, Finding{violation, []Operation{*earlier, *later}})
			}
		}
		add(TwoHolders, l.first, l.secondHolder(locks))
		add(Lost, l.first, l.loss(operations))
		ended, seen := l.revival(operations)
		add(Revived, ended, seen)
		if len(l.tokens) > 0 {
			add(ChangedToken, l.tokens[0], l.otherToken())
			add(FallingToken, l.tokens[0], l.lowerSuccessor(locks))
		}
	}
	return findings
}

func (l *lock) secondHolder(locks []*lock) *Operation {
	for _, other := range locks {
		at := other.first.Return
		// A grant whose reply comes after its own deadline may have expired before this lock began.
		mayBeOver := other.sent < l.first.Return && other.deadline <= l.first.Return
		if other != l && l.first.Return <= at && at < l.until() && !mayBeOver {
			return other.first
		}
	}
	return nil
}

func (l *lock) loss(operations []Operation) *Operation {
	for i := range operations {
		o, until := &operations[i], l.until()
		if o == l.release {
			until = min(l.deadline, l.retried)
		}
		if l.isDeniedBy(o) && o.Return < until {
			return o
		}
	}
	return nil
}

func (l *lock) revival(operations []Operation) (ended, seen *Operation) {
	for i := range operations {
		o := &operations[i]
		isMine := o.Outcome == Yes && o.Value == l.value
		if (isMine && o.Kind == Release || l.isDeniedBy(o)) && (ended == nil || o.Return < ended.Return) {
			ended = o
		}
		if isMine && (seen == nil || o.Call > seen.Call) {
			seen = o
		}
	}
	if ended == nil || seen.Call <= ended.Return {
		return nil, nil
	}
	return ended, seen
}

func (l *lock) otherToken() *Operation {
	for _, o := range l.tokens {
		if o.Token != l.tokens[0].Token {
			return o
		}
	}
	return nil
}

func (l *lock) lowerSuccessor(locks []*lock) *Operation {
	for _, later := range locks {
		if later.sent > l.first.Return && len(later.tokens) > 0 && later.tokens[0].Token <= l.tokens[0].Token {
			return later.tokens[0]
		}
	}
	return nil
}

// Overrun is the longest time for which a lock of one name was seen after its TTL. The promise allows that after an outage.
func Overrun(operations []Operation) (longest time.Duration) {
	expiry := map[string]time.Duration{}
	for _, o := range operations {
		if o.TTL != 0 && (o.Outcome == Yes || o.Outcome == Unknown) {
			at := o.Return + o.TTL
			if o.Outcome == Unknown {
				at = Forever
			}
			expiry[o.Value] = max(expiry[o.Value], at)
		}
	}
	for _, o := range operations {
		if at, expires := expiry[o.Value]; expires && o.Kind == Read && o.Outcome == Yes {
			longest = max(longest, o.Call-at)
		}
	}
	return longest
}
