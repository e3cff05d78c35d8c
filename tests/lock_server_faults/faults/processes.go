package main

import (
	"strings"
	"time"

	"tenure/tests/lock_server_faults/lab"
)

func calm(r *run) { r.serve(3 * time.Second) }

// killLeader first restarts the node before any failover, and then after one.
func killLeader(r *run) {
	lab.Kill(r.Leader())
	r.restore()
	lab.Kill(r.Leader())
	r.outlast(2 * time.Second)
}

// killFollower ends with a majority that needs the restarted follower.
func killFollower(r *run) {
	follower := r.Follower()
	lab.Kill(follower)
	r.serve(2 * time.Second)
	r.restore()
	lab.Kill(r.Except(r.Leader(), follower)[0])
	r.serve(2 * time.Second)
}

// killTwo kills the second node just after it has taken over from the first.
func killTwo(r *run) {
	first := r.Leader()
	lab.Kill(first)
	r.serve(0)
	second := r.Except(first)[0]
	if r.Mode.IsGroup() {
		second = r.Leader()
	}
	lab.Kill(second)
	r.serve(2 * time.Second)
}

func killAll(r *run) {
	for _, downtime := range []time.Duration{0, 2 * time.Second} {
		lab.Kill(r.Nodes...)
		time.Sleep(downtime)
		r.restore()
	}
}

func (r *run) stop(node *lab.Node) {
	if code := node.Stop(); code != 0 {
		lab.Failf("%s exited with code %d after SIGTERM", node.Name, code)
	}
}

// restart is a rolling restart that begins with the leader.
func restart(r *run) {
	leader := r.Leader()
	for _, node := range append([]*lab.Node{leader}, r.Except(leader)...) {
		r.stop(node)
		r.restore()
		r.serve(500 * time.Millisecond)
	}
}

func (r *run) pause(node *lab.Node) {
	node.Pause()
	r.outlast(r.failover())
	node.Resume()
}

func pauseLeader(r *run)   { r.pause(r.Leader()) }
func pauseFollower(r *run) { r.pause(r.Follower()) }

// stepClocks steps wall clocks by more than the longest TTL. Then nodes with different clocks take over from each other.
func stepClocks(r *run) {
	const step = 2 * time.Hour
	leader := r.Leader()
	for _, offset := range []time.Duration{step, -step} {
		leader.SetClock(offset)
		r.serve(1500 * time.Millisecond)
	}
	for _, node := range r.Except(leader) {
		node.SetClock(step)
	}
	lab.Kill(leader)
	leader.SetClock(0)
	r.outlast(time.Second)
	r.restore()
	r.stop(r.Leader())
}

// expiry shows that locks of 30 s end after failovers, and that a failover does not restart their TTLs.
func expiry(r *run) {
	const ttl, failovers = 30 * time.Second, 2
	var outages time.Duration
	for range failovers {
		r.serve(10 * time.Second)
		began := lab.Now()
		lab.Kill(r.Leader())
		r.outlast(0)
		r.restore()
		outages += lab.Now() - began
	}
	r.finish()
	r.workload.AwaitExpiry(ttl)
	// Each failover may add its outage and about a second; in a cluster, an eighth of the remaining time too.
	r.maxOverrun = outages + failovers*2*time.Second
	if r.Mode.IsSharded() {
		r.maxOverrun += failovers * ttl / 8
	}
}

// redisFailover is a control. Redis replicates after its reply, so a replica that takes over grants locks a second time.
func redisFailover(r *run) {
	primary, replica := r.Nodes[0], r.AddNode()
	r.Await("the replica", func() bool {
		return strings.Contains(replica.Ask(time.Second, "INFO", "replication").Text, "master_link_status:up")
	})
	lab.Partition([]*lab.Node{primary}, []*lab.Node{replica})
	r.serve(time.Second)
	r.Retire(primary)
	replica.Ask(lab.Timeout, "REPLICAOF", "NO", "ONE")
}
