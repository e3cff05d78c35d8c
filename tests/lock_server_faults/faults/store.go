package main

import (
	"time"

	"tenure/tests/lock_server_faults/lab"
)

// storePause pauses the store for less than a term, and then for more.
func storePause(r *run) {
	for _, duration := range []time.Duration{time.Second, r.failover()} {
		r.Store.Pause()
		time.Sleep(duration)
		r.Store.Resume()
		r.restore()
	}
}

// storeRestart crashes the store. The second time, it is down for more than a term, and a node dies meanwhile.
func storeRestart(r *run) {
	lab.Kill(r.Store)
	r.restore()
	lab.Kill(r.Store)
	time.Sleep(r.failover())
	victim := r.Leader()
	lab.Kill(victim)
	r.Store.Start()
	r.serve(0)
}

func storePartition(r *run) {
	lab.Partition([]*lab.Node{r.Store}, r.Nodes)
	time.Sleep(r.failover())
	r.heal()
}

// storeFull shuts a node down while etcd refuses writes. The node may report that by its exit code.
func storeFull(r *run) {
	r.Store.SetEtcdFull(true)
	time.Sleep(2 * time.Second)
	r.note("exit code %d", r.Leader().Stop())
	time.Sleep(r.failover())
	r.Store.SetEtcdFull(false)
}
