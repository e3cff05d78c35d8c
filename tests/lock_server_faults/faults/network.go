package main

import (
	"time"

	"tenure/tests/lock_server_faults/lab"
)

// isolate separates nodes from the other nodes and the store. Clients still reach them.
func (r *run) isolate(nodes ...*lab.Node) { lab.Partition(nodes, r.Hosts(nodes...)) }

// partitionLeader leaves the leader in the largest minority.
func partitionLeader(r *run) {
	leader := r.Leader()
	r.isolate(append(r.Except(leader)[:len(r.Nodes)/2-1], leader)...)
	r.serve(r.failover())
	r.heal()
}

func partitionFollower(r *run) {
	r.isolate(r.Follower())
	r.serve(r.failover())
	r.heal()
}

// partitionPartially cuts one link. The third node reaches both the leader and the follower that wants to replace it.
func partitionPartially(r *run) {
	leader := r.Leader()
	lab.Partition([]*lab.Node{leader}, r.Except(leader)[:1])
	time.Sleep(r.failover())
	r.serve(r.failover())
	r.heal()
}

// partitionAllButOne cuts all links but those of one follower. That alone reaches a majority, and still hears the leader.
func partitionAllButOne(r *run) {
	hub := r.Follower()
	others := r.Except(hub)
	for i := range len(others) - 1 {
		lab.Partition(others[i:i+1], others[i+1:])
	}
	r.Await("the hub's election", func() bool { return hub.Role() == "leader" })
	r.serve(r.failover())
	r.heal()
}

// partitionClients loses a node's replies, and then its requests. TCP delivers some of them late.
func partitionClients(r *run) {
	leader := r.Leader()
	for _, drop := range []func(){leader.DropToClients, leader.DropFromClients} {
		drop()
		time.Sleep(4 * time.Second)
		r.heal()
	}
}

// partitionAndKill kills a node before it notices that it can no longer commit.
func partitionAndKill(r *run) {
	for range 2 {
		leader := r.Leader()
		r.isolate(leader)
		time.Sleep(300 * time.Millisecond)
		lab.Kill(leader)
		r.serve(0)
		r.heal()
	}
}

// oneWay has the leader send but not receive, and then receive but not send.
func oneWay(r *run) { r.inBothDirections(r.Leader, (*lab.Host).DropFrom) }

// oneWayConnections does the same to requests rather than packets, for the leader and for a follower.
func oneWayConnections(r *run) {
	r.inBothDirections(r.Leader, (*lab.Host).DropConnectionsFrom)
	r.inBothDirections(r.Follower, (*lab.Host).DropConnectionsFrom)
}

func (r *run) inBothDirections(pick func() *lab.Node, drop func(at *lab.Host, from ...*lab.Node)) {
	victim := pick()
	drop(victim.Host, r.Hosts(victim)...)
	r.serve(r.failover())
	r.heal()

	victim = pick()
	for _, other := range r.Hosts(victim) {
		drop(other.Host, victim)
	}
	r.serve(r.failover())
	r.heal()
}

// unreachableLeader blocks the connections towards the leader. Its own work, so its heartbeats prevent an election.
func unreachableLeader(r *run) {
	const timeout = 6 * time.Second
	r.watchReadiness(timeout)
	leader := r.Leader()
	followers := r.Except(leader)
	leader.DropConnectionsFrom(followers...)
	began := lab.Now()
	r.Await("a hand-over", func() bool { return followers[0].Role() == "leader" || followers[1].Role() == "leader" })
	r.awaitService(followers...)
	r.note("followers serve after %.1f s", (lab.Now() - began).Seconds())
	// Long enough for the old leader to be caught, if it stays ready and fails.
	r.serve(timeout + time.Second)
	r.awaitReady(followers...)
	r.heal()
}

// dnsDown ends the resolution of the peers' names. The nodes have to go on with the addresses that they know.
func dnsDown(r *run) {
	r.UseNames()
	r.Launch()
	r.begin()
	r.ResolveNames(false)
	r.Settle()
	first := r.Leader()
	lab.Kill(first)
	r.awaitService(r.Except(first)...)
	// The restarted node can resolve no name. Once the others have reached it, it makes a majority with the leader.
	first.Start()
	r.Await(first.Name+" to follow", func() bool { return first.Role() == "follower" })
	second := r.Leader()
	lab.Kill(r.Except(first, second)[0])
	r.awaitService(second)
	r.ResolveNames(true)
}

func packetLoss(r *run) {
	for _, node := range r.Hosts() {
		node.LosePackets(5)
	}
	r.serve(6 * time.Second)
	r.heal()
}

func delay(r *run) {
	r.DelayAllOf(90*time.Millisecond, r.Leader())
	r.serve(6 * time.Second)
	r.EndDelays()
}
