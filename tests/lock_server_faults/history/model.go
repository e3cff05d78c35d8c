package history

import (
	"fmt"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// end is a last operation, after all replies. An operation with an unknown outcome is linearized where it has an effect,
// or else after `end`. If it could also do nothing at any earlier point, each one would double the search.
const end Kind = "end"

// input is an operation as the model sees it.
type input struct {
	Operation
	// The rank, from 1, among the ghosts: acquires with an unknown outcome whose values no other operation has. They can
	// only explain refusals, and with equal TTLs an earlier one explains all that a later one does. So they take effect
	// in order, and the search need not try each subset.
	ghost int
}

// state is the state of one name. Expiry is not an operation: a lock may outlast its deadline, so it expires when a reply
// needs that.
type state struct {
	holder   string // empty if free
	token    int64  // the holder's token; 0 until a reply shows it
	deadline time.Duration
	highest  int64         // the highest token so far
	now      time.Duration // the latest deadline that must have passed
	ghosts   int           // how many have taken effect
	ended    bool
}

func (s state) free() state { return state{highest: s.highest, now: s.now, ghosts: s.ghosts} }

// expire ends the lock, if there is one and its deadline can have passed before the reply to o.
func (s state) expire(o Operation) (bool, state) {
	if s.holder == "" {
		return true, s
	}
	s.now = max(s.now, s.deadline)
	return s.deadline != Forever && (o.Outcome == Unknown || s.deadline <= o.Return), s.free()
}

// confirm checks a reply that shows o.Value as the holder.
func (s state) confirm(o Operation) (bool, state) {
	if s.holder != o.Value {
		return false, s
	}
	if o.Token == 0 || o.Token == s.token {
		return true, s
	}
	legal := s.token == 0 && o.Token > s.highest
	s.token, s.highest = o.Token, o.Token
	return legal, s
}

func (s state) step(in input) (bool, state) {
	o := in.Operation
	switch {
	case s.ended || o.Kind == end:
		return true, state{ended: true}
	case o.Outcome != Unknown && o.Return < s.now, in.ghost != 0 && in.ghost != s.ghosts+1:
		return false, s
	case o.Outcome == No && o.Kind == Acquire:
		return s.holder != "", s
	case o.Outcome == No && (o.Kind == Read || s.holder == o.Value):
		return s.expire(o)
	case o.Outcome == No:
		return true, s
	case o.Kind == Acquire:
		isFree, s := s.expire(o)
		s.holder, s.deadline, s.ghosts = o.Value, o.Deadline(), max(s.ghosts, in.ghost)
		rises, s := s.confirm(o)
		return isFree && rises, s
	}
	holds, s := s.confirm(o)
	switch o.Kind {
	case Renew:
		s.deadline = max(s.deadline, o.Deadline())
	case Release:
		s = s.free()
	}
	return holds, s
}

var model = porcupine.Model{
	Init:              func() any { return state{} },
	Step:              func(s, in, _ any) (bool, any) { return s.(state).step(in.(input)) },
	DescribeOperation: func(in, _ any) string { return in.(input).String() },
	DescribeState:     func(s any) string { return fmt.Sprintf("%+v", s) },
}

func forPorcupine(operations []Operation) []porcupine.Operation {
	const last = int64(Forever)
	converted := []porcupine.Operation{{Input: input{Operation: Operation{Kind: end}}, Call: last - 1, Return: last}}
	uses := map[string]int{}
	for _, o := range operations {
		uses[o.Value]++
	}
	var lastGhost input
	for _, o := range slices.SortedFunc(slices.Values(operations), ByCall) {
		in, returned := input{Operation: o}, int64(o.Return)
		if o.Kind == Acquire && o.Outcome == Unknown && uses[o.Value] == 1 && (lastGhost.ghost == 0 || lastGhost.TTL == o.TTL) {
			in.ghost = lastGhost.ghost + 1
			lastGhost = in
		}
		if o.Outcome == Unknown {
			returned = last
		}
		// An unacknowledged renewal can only make a lock longer, which the model always allows.
		if o.Outcome != Failed && (o.Outcome != Unknown || o.Kind == Acquire || o.Kind == Release) {
			converted = append(converted, porcupine.Operation{ClientId: o.Client, Input: in, Call: int64(o.Call), Return: returned})
		}
	}
	return converted
}

// Linearize checks the history of one name. The result is porcupine.Unknown after the timeout.
func Linearize(operations []Operation, timeout time.Duration) porcupine.CheckResult {
	return porcupine.CheckOperationsTimeout(model, forPorcupine(operations), timeout)
}

// Visualize writes an HTML page that shows how far the history of one name can be linearized.
func Visualize(operations []Operation, timeout time.Duration, path string) error {
	_, info := porcupine.CheckOperationsVerbose(model, forPorcupine(operations), timeout)
	return porcupine.VisualizePath(model, info, path)
}
