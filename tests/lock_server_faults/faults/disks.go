package main

import (
	"time"

	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/load"
)

// slowDisk makes syncs slow, then slower than the shortest TTL, and then stalls them for longer than a failover takes.
func slowDisk(r *run) {
	node := r.Store
	if node == nil {
		node = r.Leader()
	}
	node.DelaySyncs(100 * time.Millisecond)
	r.serve(2 * time.Second)
	node.DelaySyncs(1200 * time.Millisecond)
	time.Sleep(4 * time.Second)
	node.DelaySyncs(time.Hour)
	time.Sleep(r.failover())
	node.DelaySyncs(0)
}

// fullDisk leaves little room on the leader's disk, then none on those of its followers, and then none on any disk. A
// server may refuse new locks or, if a write fails, exit with code 1.
func fullDisk(r *run) {
	defer load.Churn(r.Addresses, 1000, 10*time.Millisecond)()
	r.fill(1<<20, r.Leader())
	if r.Mode.IsGroup() {
		r.fill(0, r.Except(r.Leader())...)
	}
	r.fill(0, r.Nodes...)
}

func (r *run) fill(free int64, nodes ...*lab.Node) {
	before, leader := r.workload.Errors("MISCONF"), r.Leader()
	for _, node := range nodes {
		node.FillDisk(free)
	}
	effect := ""
	lab.Await("a full disk to have an effect", func() bool {
		switch {
		case r.workload.Errors("MISCONF") > before:
			effect = "MISCONF"
		case !leader.IsRunning():
			effect = "exit"
		case r.Mode.IsGroup() && leader.Role() == "follower":
			effect = "another leader"
		}
		return effect != ""
	})
	r.note("%d KiB free: %s", free>>10, effect)
	time.Sleep(3 * time.Second)
	for _, node := range nodes {
		node.FreeDisk()
	}
	// A server whose last write has failed needs a moment to exit.
	time.Sleep(time.Second)
	for _, node := range nodes {
		if !node.IsRunning() {
			if code := node.Wait(); code != 1 {
				lab.Failf("%s exited with code %d on a full disk", node.Name, code)
			}
		}
	}
	r.restore()
}

// powerLoss kills all nodes, with each kind of damage to their unsynced writes. Slow syncs make sure that there are some.
func powerLoss(r *run) {
	var total int64
	for _, damage := range lab.Damages {
		for _, node := range r.Nodes {
			node.DelaySyncs(150 * time.Millisecond)
		}
		time.Sleep(700 * time.Millisecond)
		lab.Kill(r.Nodes...)
		for _, node := range r.Nodes {
			total += node.LosePower(damage)
			node.DelaySyncs(0)
		}
		r.restore()
	}
	if total == 0 {
		lab.Failf("no write was unsynced at any kill: does the shim see the server's writes?")
	}
	r.note("%d unsynced bytes", total)
}

// compaction recovers from compacted logs. In a group, a follower is down meanwhile, so that it needs a snapshot. Then it
// is the only node with the latest entries, and has to lead.
func compaction(r *run) {
	leader := r.Leader()
	others := r.Except(leader)
	if r.Mode.IsGroup() {
		lab.Kill(others[0])
	}
	stop := load.Churn(r.Addresses, 16, 0)
	for range 2 {
		before := leader.Compactions()
		r.Await("a compaction", func() bool { return leader.Compactions() > before })
	}
	stop()
	if r.Mode.IsGroup() {
		r.restore()
		lab.Kill(others[1])
		r.serve(time.Second)
		lab.Kill(leader)
		others[1].Start()
		r.serve(time.Second)
		r.restore()
	}
	lab.Kill(r.Nodes...)
	for _, node := range r.Nodes {
		node.LosePower(lab.AllLost)
	}
}
