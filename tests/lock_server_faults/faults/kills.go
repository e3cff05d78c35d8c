package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"tenure/tests/lock_server_faults/history"
	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/load"
)

// killsPerBatch kills share a deployment and a history. Batches run in parallel, since a group mostly waits for elections.
const killsPerBatch = 25

func killBatch(mode lab.Mode, kills int) scenario {
	return scenario{fault: fault{name: "kills", inject: func(r *run) { killOften(r, kills) }}, mode: mode, kills: kills}
}

// killOften kills under load, and half of the time cuts the power too. In a group it kills the leader, a follower or all,
// and each counts as one kill.
func killOften(r *run, kills int) {
	defer load.Churn(r.Addresses, 16, 5*time.Millisecond)()
	for _, node := range r.Nodes {
		node.DelaySyncs(2 * time.Millisecond)
	}
	for ; r.report.Kills < kills; r.report.Kills++ {
		victims := r.Nodes
		if choice := rand.N(4); r.Mode.IsGroup() && choice < 2 {
			victims = []*lab.Node{r.Leader()}
		} else if r.Mode.IsGroup() && choice == 2 {
			victims = []*lab.Node{r.Follower()}
		}
		time.Sleep(rand.N(100 * time.Millisecond))
		lab.Kill(victims...)
		if rand.N(2) == 0 {
			for _, node := range victims {
				node.LosePower(lab.Damages[rand.N(len(lab.Damages))])
			}
		}
		r.restore()
	}
}

// runKills runs that many kills in each mode, and prints their sums.
func runKills(modes []string, kills int) bool {
	if len(modes) == 0 {
		modes = []string{string(lab.Server), string(lab.Group)}
	}
	var batches []scenario
	sums := map[lab.Mode]*report{}
	for _, mode := range modes {
		if !slices.Contains([]lab.Mode{lab.Server, lab.Group, lab.Group5}, lab.Mode(mode)) {
			lab.Failf("kills: the modes are server, group and group5, not %q", mode)
		}
		sums[lab.Mode(mode)] = &report{Violations: map[history.Violation]int{}}
		for left := kills; left > 0; left -= killsPerBatch {
			batches = append(batches, killBatch(lab.Mode(mode), min(left, killsPerBatch)))
		}
	}
	passed := runAll(batches, lab.Setting("TENURE_CLUSTER_JOBS", 6), func(s scenario, r report) { sums[s.mode].add(r) })
	for _, mode := range modes {
		sum := sums[lab.Mode(mode)]
		fmt.Printf("%s: %d kills, %d grants: %d lost, %d revived, %d granted twice\n", mode, sum.Kills, sum.Grants,
			sum.Violations[history.Lost], sum.Violations[history.Revived], sum.Violations[history.TwoHolders])
	}
	return passed
}
