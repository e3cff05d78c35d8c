package main

import (
	"time"

	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/load"
)

// membership replaces every node of a group: by ADD and REMOVE of the leader, by REPLACE of a dead node, and by REPLACE
// of a live one.
func membership(r *run) {
	leader := r.Leader()
	others := r.Except(leader)
	r.Change(r.Nodes[0], "ADD", r.AddNode().Address)
	r.restore()
	r.Change(others[0], "REMOVE", leader.Address)
	r.dismiss(leader)

	r.Retire(others[0])
	r.Change(others[1], "REPLACE", others[0].Address, r.AddNode().Address)
	r.restore()

	r.Change(r.Nodes[1], "REPLACE", others[1].Address, r.AddNode().Address)
	r.dismiss(others[1])
	// Two of the three new nodes are a majority only if the old ones no longer count.
	lab.Kill(r.Leader())
	r.serve(time.Second)
}

// dismiss lets clients use a removed node for a moment, before it goes.
func (r *run) dismiss(node *lab.Node) {
	r.serve(time.Second)
	r.Retire(node)
	r.restore()
}

// membershipUnderPartition asks both sides of a partition for changes. The isolated leader must not make itself a majority.
func membershipUnderPartition(r *run) {
	leader := r.Leader()
	others := r.Except(leader)
	added := r.AddNode()
	r.isolate(leader)
	for _, other := range others {
		if leader.TryChange(time.Second, "REMOVE", other.Address).IsOK() {
			lab.Failf("%s removed %s without a majority", leader.Name, other.Name)
		}
	}
	r.serve(0)
	r.Change(others[0], "REPLACE", leader.Address, added.Address)
	r.serve(time.Second)
	// The old leader comes back, and does not know that it was removed.
	r.Heal()
	r.serve(r.failover())
	r.dismiss(leader)
	lab.Kill(r.Leader())
	r.serve(time.Second)
}

// removeBesideFullDisk asks to remove the only follower that can store entries. The rest could commit nothing.
func removeBesideFullDisk(r *run) {
	leader := r.Leader()
	full, healthy := r.Except(leader)[0], r.Except(leader)[1]
	full.FillDisk(0)
	// The follower's files may have room for a while.
	stop := load.Churn(r.Addresses, 1000, 10*time.Millisecond)
	r.serve(4 * time.Second)
	stop()
	if reply := leader.TryChange(lab.Timeout/3, "REMOVE", healthy.Address); reply.Code() != "ERR" {
		lab.Failf("REMOVE of %s was not refused, although the disk of %s is full: %v", healthy.Name, full.Name, reply)
	}
	r.serve(2 * time.Second)
	r.awaitService(leader, healthy)
	full.FreeDisk()
}

// wipedDisk restarts a node with an empty disk. If it could vote, it would elect a node that lacks acknowledged locks.
func wipedDisk(r *run) {
	leader := r.Leader()
	stale, wiped := r.Except(leader)[0], r.Except(leader)[1]
	r.isolate(stale)
	r.serve(time.Second)
	lab.Kill(leader, wiped)
	r.Heal()
	wiped.WipeDisk()
	wiped.Start()
	time.Sleep(2 * r.failover())
	leader.Start()
	r.serve(0)
	r.Change(stale, "REPLACE", wiped.Address)
	r.restore()
	lab.Kill(leader)
	r.serve(time.Second)
}

// scale adds a node to a cluster and removes another. Then it does both while a third one is partitioned.
func scale(r *run) {
	replace := func(node *lab.Node, wait func()) {
		r.AddNode()
		wait()
		r.stop(node)
		r.Retire(node)
		wait()
	}
	replace(r.Nodes[0], r.restore)
	r.isolate(r.Nodes[0])
	replace(r.Nodes[1], func() { time.Sleep(2 * time.Second) })
	r.serve(0)
	r.heal()
}
