// Command bench measures the lock server beside Redis and etcd, on one disk. run.sh has its usage.
//
// Each run has new servers with empty directories. The rivals take turns, and a figure is the median of the rounds.
package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"tenure/tests/cluster/lab"
)

var parts = map[string]func(){"server": server, "scripts": scripts, "group": group, "failover": failover, "million": million}

// root has the directories of all runs.
var root string

func main() {
	if failure := lab.Try(func() { dispatch(os.Args[1:]) }); failure != "" {
		fmt.Fprintln(os.Stderr, failure)
		os.Exit(1)
	}
}

func dispatch(names []string) {
	if len(names) == 3 && names[0] == "sandbox" {
		lab.Enter()
		root = names[2]
		parts[names[1]]()
		return
	}
	if len(names) == 0 {
		names = []string{"server", "scripts", "group", "failover", "million"}
	}
	for _, name := range names {
		if parts[name] == nil {
			lab.Failf("there is no part %q: the parts are server, scripts, group, failover and million", name)
		}
	}
	root = lab.Must(os.MkdirTemp("", "tenure-bench-"))
	etcd, _, _ := strings.Cut(lab.Run("etcd", "--version"), "\n")
	fmt.Printf("Redis %s; %s; medians of %d rounds, with their range\n\n", strings.Fields(lab.Run("redis-server", "--version"))[2], etcd, rounds())
	row("", "tenure", "Redis or etcd", "ratio", "target")
	row("---", "---:", "---:", "---:", "---")
	for _, name := range names {
		command := lab.Sandbox("sandbox", name, root)
		command.Stdout = os.Stdout
		log := lab.Must(os.Create(root + "/" + name + ".log"))
		command.Stderr = log
		if err := command.Run(); err != nil {
			lab.Failf("%s: %v: see %s", name, err, log.Name())
		}
	}
	lab.Check(os.RemoveAll(root))
}

func rounds() int { return lab.Setting("TENURE_BENCH_ROUNDS", 5) }

// scaled applies TENURE_BENCH_PERCENT to a count or a duration.
func scaled[T ~int | ~int64](size T) T {
	return size * T(lab.Setting("TENURE_BENCH_PERCENT", 100)) / 100
}

// inDirectory gives a run a new directory. It syncs afterwards, so that the next run does not pay for this one's writes.
func inDirectory(run func(directory string)) {
	directory := lab.Must(os.MkdirTemp(root, "run-"))
	run(directory)
	lab.Check(os.RemoveAll(directory))
	syscall.Sync()
}

func withDeployment(mode lab.Mode, run func(*lab.Deployment)) {
	inDirectory(func(directory string) {
		d := lab.Deploy(lab.NewLoopback(), directory, mode, lab.PlainDisk)
		run(d)
		lab.Kill(d.Nodes...)
	})
}

// inTurns runs both in each round, and alternates which goes first.
func inTurns(first, second func()) {
	for range rounds() {
		first()
		second()
		first, second = second, first
	}
}

// samples are the results of the rounds.
type samples []float64

func (s samples) quantile(q float64) float64 {
	sorted := slices.Sorted(slices.Values(s))
	position := q * float64(len(sorted)-1)
	low := int(position)
	high := min(low+1, len(sorted)-1)
	return sorted[low] + (sorted[high]-sorted[low])*(position-float64(low))
}

func (s samples) median() float64 { return s.quantile(0.5) }

func (s samples) format(decimals int) string {
	return fmt.Sprintf("%.*f (%.*f to %.*f)", decimals, s.median(), decimals, slices.Min(s), decimals, slices.Max(s))
}

func row(cells ...string) { fmt.Println("| " + strings.Join(cells, " | ") + " |") }

func compare(what string, decimals int, ours, theirs samples, target string) {
	row(what, ours.format(decimals), theirs.format(decimals), fmt.Sprintf("%.2f ×", ours.median()/theirs.median()), target)
}

func state(what string, decimals int, ours samples, target string) {
	row(what, ours.format(decimals), "", "", target)
}
