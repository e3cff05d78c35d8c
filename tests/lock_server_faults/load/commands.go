package load

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"tenure/tests/lock_server_faults/history"
	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/resp"
)

// expectedErrors are the codes of a server that can't serve now. Any other error fails the test.
var expectedErrors = []string{"CLUSTERDOWN", "TRYAGAIN", "LOADING", "MISCONF", "OOM", "MOVED", "ASK", notSent}

const releaseScript = `if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) else return 0 end`

// lock is a lock that a client has asked for.
type lock struct {
	name, value string
	ttl         time.Duration // 0 if none
	token       int64         // 0 until a reply shows it
}

// user is a client whose commands are recorded in the history.
type user struct {
	*client
	*Workload
	id int
}

func milliseconds(duration time.Duration) string { return fmt.Sprint(duration.Milliseconds()) }

// record sends a command. For a reply other than an error, `decode` completes the operation, and reports whether the
// command can have such a reply.
func (u *user) record(o history.Operation, words []string, decode func(resp.Reply, *history.Operation) bool) history.Operation {
	if rand.N(50) == 0 {
		u.move()
	}
	o.Client, o.Call = u.id, lab.Now()
	reply, node := u.do(o.Name, words...)
	o.Return, o.Note, o.Outcome = lab.Now(), words[0]+" at "+node, history.Failed
	code := reply.Code()
	switch {
	case code == noReply:
		o.Outcome = history.Unknown
	case code == "" && decode(reply, &o), slices.Contains(expectedErrors, code):
	case code == "READONLY" && u.isRedis:
	default:
		u.complain("%v: unexpected reply of %s: %v", words, node, reply)
	}
	if code != "" {
		o.Note += ": " + reply.Text
	}
	u.add(o, code)
	if code != "" {
		time.Sleep(25 * time.Millisecond)
	}
	return o
}

func outcome(isYes bool) history.Outcome {
	if isYes {
		return history.Yes
	}
	return history.No
}

func decodeFlag(reply resp.Reply, o *history.Operation) bool {
	o.Outcome = outcome(reply.Integer == 1)
	return reply.Kind == resp.Integer && (reply.Integer == 0 || reply.Integer == 1)
}

// acquire asks for the name with a new value, by one of the commands that can.
func (u *user) acquire(name string, ttl time.Duration, mayWait bool) (*lock, history.Outcome) {
	l := &lock{name: name, value: fmt.Sprint("v", u.sequence.Add(1)), ttl: ttl}
	words := []string{"SET", name, l.value, "NX"}
	isSet := ttl == 0 || u.isRedis || rand.N(3) == 0
	if !isSet {
		words = []string{"TENURE.LOCK", name, l.value}
	}
	if ttl != 0 {
		words = append(words, "PX", milliseconds(ttl))
	}
	if !isSet && mayWait && rand.N(2) == 0 {
		words = append(words, "WAIT", "200")
	}
	o := history.Operation{Kind: history.Acquire, Name: name, Value: l.value, TTL: ttl}
	o = u.record(o, words, func(reply resp.Reply, o *history.Operation) bool {
		o.Outcome, o.Token = outcome(reply.Kind != resp.Nil), reply.Integer
		return reply.Kind == resp.Nil || isSet && reply.IsOK() || !isSet && reply.Integer > 0
	})
	l.token = o.Token
	if o.Outcome == history.Unknown {
		u.orphans.Store(l.value, true)
	}
	return l, o.Outcome
}

// read asks for the holder of a name.
func (u *user) read(name string, withToken bool) history.Operation {
	o := history.Operation{Kind: history.Read, Name: name}
	if !withToken || u.isRedis {
		return u.record(o, []string{"GET", name}, func(reply resp.Reply, o *history.Operation) bool {
			o.Outcome, o.Value = outcome(reply.Kind != resp.Nil), reply.Text
			return reply.Kind == resp.Nil || reply.Kind == resp.Text
		})
	}
	return u.record(o, []string{"MGET", name, name + ":token"}, func(reply resp.Reply, o *history.Operation) bool {
		if len(reply.Items) != 2 {
			return false
		}
		value, token := reply.Items[0], reply.Items[1]
		o.Outcome, o.Value = outcome(value.Kind != resp.Nil), value.Text
		o.Token, _ = strconv.ParseInt(token.Text, 10, 64)
		return value.Kind == resp.Nil && token.Kind == resp.Nil || value.Kind == resp.Text && o.Token > 0
	})
}

// verify reads the lock, and so learns its token. The outcome is Yes if the lock is held.
func (u *user) verify(l *lock) history.Outcome {
	o := u.read(l.name, true)
	if o.Outcome == history.Yes && o.Value != l.value {
		return history.No
	}
	if o.Outcome == history.Yes && l.token == 0 {
		l.token = o.Token
	}
	return o.Outcome
}

// renew renews the lock with its token. It verifies a lock that has no TTL or no known token.
func (u *user) renew(l *lock) history.Outcome {
	if l.ttl == 0 || l.token == 0 {
		return u.verify(l)
	}
	token := fmt.Sprint(l.token)
	words := []string{"TENURE.RENEW", l.name, l.value, "PX", milliseconds(l.ttl), "TOKEN", token, "ATLEAST", token}
	o := history.Operation{Kind: history.Renew, Name: l.name, Value: l.value, Token: l.token, TTL: l.ttl}
	return u.record(o, words, decodeFlag).Outcome
}

// release tries once. If that has no definite outcome, any client that finds the lock may release it.
func (u *user) release(l *lock) history.Outcome {
	words := []string{"TENURE.UNLOCK", l.name, l.value}
	if u.isRedis {
		words = []string{"EVAL", releaseScript, "1", l.name, l.value}
	}
	o := u.record(history.Operation{Kind: history.Release, Name: l.name, Value: l.value}, words, decodeFlag)
	if !isDefinite(o.Outcome) {
		u.orphans.Store(l.value, true)
	}
	return o.Outcome
}

// releaseOrphan frees a name if its holder does not know that it has the lock.
func (u *user) releaseOrphan(name string) {
	if o := u.read(name, rand.N(2) == 0); o.Outcome == history.Yes {
		if _, isOrphan := u.orphans.Load(o.Value); isOrphan {
			u.release(&lock{name: name, value: o.Value})
		}
	}
}

func isDefinite(outcome history.Outcome) bool { return outcome == history.Yes || outcome == history.No }
