package main

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/load"
)

// giveUp is the result for a rival that grants nothing for that long, before or after the kill.
const giveUp = 40 * time.Second

// failover measures the time from the kill of the leader to the first grant that a surviving node was asked for after it.
// The delays begin once the nodes serve, and a few seconds before the kill.
func failover(what string, syncs, roundTrip time.Duration) func() {
	return func() {
		if syncs > 0 {
			interceptSyncs()
		}
		ours, theirs := sideBySide(func(r rival, network *lab.Network) time.Duration {
			syncDelay.Store(int64(syncs))
			defer syncDelay.Store(0)
			if roundTrip > 0 {
				network.Delay(roundTrip, r.nodes()...)
			}
			return killLeader(r, syncs+roundTrip)
		})
		what = "s without service after the leader is killed, " + what
		if max(ours.quantile(1), theirs.quantile(1)) >= giveUp.Seconds() {
			what += fmt.Sprintf(" (%.0f: gave up)", giveUp.Seconds())
		}
		target := "≤ 1 ×"
		if syncs+roundTrip == 0 {
			target = "≤ 2"
		}
		if ours.median() >= giveUp.Seconds() {
			// A tie with an etcd that has not recovered either is no success.
			target = strings.Replace(target, "≤", "<", 1)
		}
		compare(what, 2, ours, theirs, target)
	}
}

func killLeader(r rival, delay time.Duration) time.Duration {
	// The random part varies the phase of heartbeats and syncs.
	for end := lab.Now() + 3*time.Second + rand.N(time.Second); lab.Now() < end; {
		if _, ok := firstGrant(r, r.nodes()); !ok {
			return giveUp
		}
	}
	last, ok := firstGrant(r, r.nodes())
	if !ok {
		return giveUp
	}
	if last.took < delay {
		lab.Failf("a grant took %v, so the delay of %v has no effect", last.took, delay)
	}
	leader := r.leader()
	survivors := except(r.nodes(), leader)
	killed := lab.Now()
	lab.Kill(leader)
	if _, ok := firstGrant(r, survivors); !ok {
		return giveUp
	}
	outage := lab.Now() - killed
	if !r.has(survivors[0], last.name) {
		lab.Failf("%s has lost the lock %s", survivors[0].Name, last.name)
	}
	return outage
}

type grant struct {
	name string
	took time.Duration
}

// firstGrant asks the nodes in turn for new locks, until one is granted. Each request has a client of its own and does not
// wait for the earlier ones, so that a request that went to the dead leader does not count with its timeout.
func firstGrant(r rival, nodes []*lab.Node) (first grant, ok bool) {
	grants := make(chan grant, 1)
	for i, end := 0, lab.Now()+giveUp; lab.Now() < end; i++ {
		write, sent := r.connect(nodes[i%len(nodes)]), lab.Now()
		go func() {
			if name := fmt.Sprint("lock:", int64(sent)); write(name) == nil {
				select {
				case grants <- grant{name, lab.Now() - sent}:
				default:
				}
			}
		}()
		select {
		case first = <-grants:
			return first, true
		case <-time.After(25 * time.Millisecond):
		}
	}
	return first, false
}

// handOver measures the longest time between two grants, for clients that ask any node every 2 ms.
func handOver() {
	var outages samples
	for range rounds() {
		withDeployment(lab.Group, func(d *lab.Deployment) {
			leader := d.Leader()
			probe := load.StartProbe(d.Addresses, 1, 2*time.Millisecond)
			time.Sleep(time.Second)
			leader.Stop()
			ended := lab.Now()
			d.Await("a new leader", func() bool { return probe.IsServedSince(ended + 500*time.Millisecond) })
			outages = append(outages, probe.Stop().Seconds())
			d.Retire(leader)
		})
	}
	state("s without service after the leader gets SIGTERM", 3, outages, "≤ 0.2")
}

// crowdedHandOver measures the longest time that any client waits for a lock. A client repeats a request that has failed.
func crowdedHandOver() {
	const clients = 600
	ours, theirs := sideBySide(func(r rival, network *lab.Network) time.Duration {
		network.Delay(50*time.Millisecond, r.nodes()...)
		leader := r.leader()
		followers := except(r.nodes(), leader)
		var writers []load.Writer
		for i := range clients {
			writers = append(writers, r.connect(followers[i%len(followers)]))
		}
		crowd := load.StartCrowd(writers)
		leader.Stop()
		longest, _ := crowd.Stop()
		return longest
	})
	what := fmt.Sprintf("s of the longest wait after the leader gets SIGTERM, %d clients at followers, round trips of 50 ms", clients)
	compare(what, 2, ours, theirs, "≤ 1")
}
