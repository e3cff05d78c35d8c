package main

import (
	"time"

	"tenure/tests/cluster/lab"
	"tenure/tests/cluster/load"
)

// failover measures the longest time between two grants, for clients that ask any node every 2 ms.
func failover() {
	var killed, stopped samples
	measure := func(outages *samples, end func(*lab.Node)) func() {
		return func() {
			withDeployment(lab.Group, func(d *lab.Deployment) {
				leader := d.Leader()
				probe := load.StartProbe(d.Addresses, 1, 2*time.Millisecond)
				time.Sleep(time.Second)
				end(leader)
				ended := lab.Now()
				d.Await("a new leader", func() bool { return probe.IsServedSince(ended + 500*time.Millisecond) })
				*outages = append(*outages, probe.Stop().Seconds())
				d.Retire(leader)
			})
		}
	}
	inTurns(measure(&killed, func(leader *lab.Node) { lab.Kill(leader) }), measure(&stopped, func(leader *lab.Node) { leader.Stop() }))
	state("no service after the leader is killed, s", 3, killed, "≤ 2")
	state("no service after the leader gets SIGTERM, s", 3, stopped, "≤ 0.2")
}
