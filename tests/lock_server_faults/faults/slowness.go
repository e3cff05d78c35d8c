package main

import (
	"crypto/rand"
	"fmt"
	"strings"
	"time"

	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/load"
)

// slowSyncs founds a group on disks whose syncs all take that long, and kills its leader.
func slowSyncs(delay time.Duration) func(*run) {
	return func(r *run) { r.failOverSlowly(delay, r.delaySyncs, func() { r.delaySyncs(0) }) }
}

// longLinks founds a group with such round trips between its nodes, and kills its leader.
func longLinks(roundTrip time.Duration) func(*run) {
	return func(r *run) {
		r.failOverSlowly(roundTrip, func(delay time.Duration) { r.Delay(delay, r.Nodes...) }, r.EndDelays)
	}
}

func (r *run) delaySyncs(delay time.Duration) {
	for _, node := range r.Nodes {
		node.DelaySyncs(delay)
	}
}

func (r *run) failOverSlowly(delay time.Duration, slowDown func(time.Duration), undo func()) {
	// A command may wait for the commit before its own, and each commit for two syncs or round trips.
	load.ReplyTimeout += 4 * delay
	// A new directory takes dozens of syncs. So the delay begins when the nodes run, but before they have met.
	for _, node := range r.Nodes {
		node.DropFrom(r.Except(node)...)
	}
	r.Launch()
	for _, node := range r.Nodes {
		r.Await(node.Name+" to answer", func() bool { return node.Role() != "" })
	}
	slowDown(delay)
	r.Heal()
	r.watchReadiness(2 * load.ReplyTimeout)
	r.begin()
	r.awaitReady(r.Nodes...)
	leader := r.Leader()
	began := lab.Now()
	if leader.Ask(lab.Timeout, "SET", "timed", "x").IsOK() && lab.Now()-began < delay {
		lab.Failf("a commit took less than the delay of %v", delay)
	}
	lab.Kill(leader)
	began = lab.Now()
	r.Await("a grant of a new leader", func() bool { return r.probe.IsServedSince(began) })
	r.note("failover in %.1f s", (lab.Now() - began).Seconds())
	r.serve(0)
	r.awaitReady(r.Except(leader)...)
	undo()
}

// thinLink has a follower catch up on 2 MB of the log, at 1 Mbit/s.
func thinLink(r *run) { r.catchUp(func(*lab.Node) {}) }

// thinLinkSnapshot does the same with a snapshot.
func thinLinkSnapshot(r *run) {
	r.catchUp(func(leader *lab.Node) {
		defer load.Churn(r.Addresses, 1, 0)()
		before := leader.Compactions()
		r.Await("two compactions", func() bool { return leader.Compactions() >= before+2 })
	})
}

func (r *run) catchUp(meanwhile func(leader *lab.Node)) {
	const values, size = 100, 20_000
	// The load alone would fill the link.
	r.finish()
	leader := r.Leader()
	behind, other := r.Except(leader)[0], r.Except(leader)[1]
	lab.Kill(behind)
	for i := range values {
		value := make([]byte, size)
		lab.Must(rand.Read(value))
		r.Await("a large value", func() bool { return leader.Ask(lab.Timeout, "SET", fmt.Sprint("large:", i), string(value)).IsOK() })
	}
	meanwhile(leader)
	undo := behind.LimitBandwidth(1000)
	behind.Start()
	began := lab.Now()
	r.awaitReady(behind)
	r.note("ready after %.0f s", (lab.Now() - began).Seconds())
	// Only a follower that has caught up makes a majority with the leader.
	lab.Kill(other)
	r.awaitService(leader)
	undo()
	other.Start()
	r.Settle()
}

// endlessScript gives the leader a tenth of a core, so that a script reaches its limit of CPU time only after seconds.
func endlessScript(r *run) {
	leader := r.Leader()
	term := leader.Term()
	undo := leader.Throttle(10)
	began := lab.Now()
	reply := leader.Ask(lab.Timeout, "EVAL", "while true do end", "0")
	took := lab.Now() - began
	undo()
	r.note("the script ran for %.1f s", took.Seconds())
	r.serve(time.Second)
	for _, node := range r.Nodes {
		if now := node.Term(); now != term {
			lab.Failf("there was an election: the term of %s went from %s to %s", node.Name, term, now)
		}
	}
	if reply.Code() != "ERR" || !strings.Contains(reply.Text, "time") || took < time.Second {
		lab.Failf("the script was to reach its time limit after seconds, but replied: %v", reply)
	}
}
