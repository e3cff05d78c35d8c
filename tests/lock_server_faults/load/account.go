package load

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/resp"
)

const accountScript = `redis.call("rpush", KEYS[2], ARGV[1]) return redis.call("incr", KEYS[1])`

// account is a counter and a list that only one client uses, so that each reply follows from the earlier ones.
type account struct {
	counterKey, listKey string
	counter             int
	list                []string
	items               int // made so far
}

// entry is a command, or the commands of a transaction. `apply` changes the account, and returns the last command's reply.
type entry struct {
	commands [][]string
	apply    func() any
}

// transact sends so many random entries in one write, and checks their replies.
func (a *account) transact(t *teller, depth int) {
	var entries []entry
	var commands [][]string
	for range depth {
		e := a.randomEntry()
		entries, commands = append(entries, e), append(commands, e.commands...)
	}
	replies := t.send(commands...)
	last := -1
	for _, e := range entries {
		last += len(e.commands)
		if replies[last].Kind == resp.Error {
			continue
		}
		if want := fmt.Sprint(e.apply()); replies[last].String() != want {
			lab.Failf("%v replied %v, not %s, as reply %d of %v", e.commands, replies[last], want, last, replies)
		}
	}
}

func (a *account) randomEntry() entry {
	a.items++
	item := fmt.Sprint("i", a.items)
	increment := func() any { a.counter++; return a.counter }
	push := func() any { a.list = append(a.list, item); return len(a.list) }
	one := func(apply func() any, words ...string) entry { return entry{[][]string{words}, apply} }
	entries := []entry{
		one(increment, "INCR", a.counterKey),
		one(push, "RPUSH", a.listKey, item),
		one(func() any { push(); return increment() }, "EVAL", accountScript, "2", a.counterKey, a.listKey, item),
		{
			[][]string{{"MULTI"}, {"INCR", a.counterKey}, {"RPUSH", a.listKey, item}, {"EXEC"}},
			func() any { return []any{increment(), push()} },
		},
		one(a.pop, "BLPOP", a.listKey, "0.01"),
		one(a.read, "GET", a.counterKey),
		one(func() any { return len(a.list) }, "LLEN", a.listKey),
	}
	return entries[rand.N(len(entries))]
}

func (a *account) pop() any {
	if len(a.list) == 0 {
		return "nil"
	}
	head := a.list[0]
	a.list = slices.Delete(a.list, 0, 1)
	return []string{a.listKey, head}
}

func (a *account) read() any {
	if a.counter == 0 {
		return "nil"
	}
	return a.counter
}
