package main

import (
	"fmt"
	"slices"
	"time"

	"tenure/tests/lock_server_faults/history"
	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/load"
)

// run is a scenario in progress.
type run struct {
	*lab.Deployment
	workload   *load.Workload
	probe      *load.Probe // nil once stopped
	report     report
	maxOverrun time.Duration // 0 if the scenario sets no limit
	checks     []func()      // run at the end, also after a failure
}

// execute runs a scenario in this sandbox: load, the fault, proof of progress, the audit, and the checks of the history.
func execute(s scenario, directory string) report {
	r := &run{report: report{Violations: map[history.Violation]int{}}}
	r.try(func() {
		lab.Enter()
		r.Deployment = lab.Plan(lab.NewBridge(), directory, s.mode, s.disk())
		if !slices.Contains(beforeStart, s.name) {
			r.Launch()
			r.begin()
		}
		s.inject(r)
		r.finish()
		if r.report.Survivors = r.workload.Audit(); r.report.Survivors == 0 {
			lab.Failf("no lock was held across the fault")
		}
		r.Settle()
	})
	for _, check := range r.checks {
		r.try(check)
	}
	if r.Deployment != nil {
		r.try(r.CheckLogs)
	}
	if r.workload != nil {
		r.stopLoad()
		r.try(func() {
			r.report.judge(r.workload, directory)
			if r.maxOverrun != 0 && r.report.Overrun > r.maxOverrun {
				lab.Failf("a lock outlasted its TTL by more than %v", r.maxOverrun)
			}
		})
	}
	return r.report
}

// begin starts the load, once the nodes serve.
func (r *run) begin() {
	r.Settle()
	r.workload = load.Start(r.Deployment)
	if r.Mode.IsSharded() {
		r.probe = load.StartProbe(r.Addresses, 16, 200*time.Millisecond)
	} else {
		r.probe = load.StartProbe(r.Addresses, 1, 20*time.Millisecond)
	}
	r.serve(time.Second)
}

func (r *run) try(steps func()) {
	if failure := lab.Try(steps); failure != "" {
		r.complain("%s", failure)
	}
}

// complain fails the scenario, and lets it go on.
func (r *run) complain(format string, arguments ...any) {
	lab.Logf(format, arguments...)
	r.report.Problems = append(r.report.Problems, fmt.Sprintf(format, arguments...))
}

// serve lets the load run for at least that long, and proves that new locks are granted in all shards.
func (r *run) serve(duration time.Duration) {
	const enough = 10
	began := lab.Now()
	r.Await("new locks to be granted", func() bool {
		return r.probe.IsServedSince(began) && r.workload.GrantsSince(began) >= enough
	})
	lab.Logf("new locks are granted")
	time.Sleep(began + duration - lab.Now())
}

// awaitService waits until each of these nodes grants a lock to a new client.
func (r *run) awaitService(nodes ...*lab.Node) {
	for _, node := range nodes {
		r.Await(node.Name+" to grant a lock", node.Grants)
	}
}

// awaitReady waits until each of these nodes says that it is ready.
func (r *run) awaitReady(nodes ...*lab.Node) {
	for _, node := range nodes {
		r.Await(node.Name+" to be ready", node.IsReady)
	}
}

// watchReadiness fails the scenario if, from now on, a node says for that long that it is ready, and grants nothing.
func (r *run) watchReadiness(timeout time.Duration) {
	for _, node := range r.Nodes {
		stop := load.WatchReadiness(node)
		r.checks = append(r.checks, func() {
			if longest := stop(); longest > timeout {
				lab.Failf("%s was ready for %.1f s in which it granted nothing", node.Name, longest.Seconds())
			}
		})
	}
}

// outlast lets a fault last that long. If the nodes that it spares can serve without the others, it proves that they do.
func (r *run) outlast(duration time.Duration) {
	if r.Mode == lab.Server {
		time.Sleep(duration)
	} else {
		r.serve(duration)
	}
}

// failover is a time that is longer than a failover and than the shortest TTL.
func (r *run) failover() time.Duration {
	if r.Mode.IsSharded() {
		return 8 * time.Second
	}
	return 3 * time.Second
}

// restore starts the nodes that are down, and waits until all are in service.
func (r *run) restore() {
	for _, node := range r.Hosts() {
		if node.CheckRunning(); !node.IsRunning() {
			node.Start()
		}
	}
	r.Settle()
	r.serve(0)
}

// heal repairs the network, and restores the nodes.
func (r *run) heal() {
	r.Heal()
	r.restore()
}

// finish proves progress after the fault, and ends the load.
func (r *run) finish() {
	if r.probe != nil {
		r.restore()
		r.serve(time.Second)
		r.stopLoad()
	}
}

func (r *run) stopLoad() {
	if r.probe != nil {
		r.report.Outage, r.probe = r.probe.Stop(), nil
	}
	r.workload.Stop()
}

// note adds a fact about the fault to the report.
func (r *run) note(format string, arguments ...any) {
	r.report.Notes = append(r.report.Notes, fmt.Sprintf(format, arguments...))
}
