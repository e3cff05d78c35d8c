// Command bench measures the lock server beside Redis and etcd, on one disk. run.sh has its usage.
//
// Each run has new servers with empty directories. The rivals take turns, and a figure is the median of the rounds.
package main

import (
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"tenure/tests/lock_server_faults/lab"
)

// part is a measurement with a sandbox of its own.
type part struct {
	name    string
	measure func()
}

var parts = []part{
	{"server", server},
	{"scripts", scripts},
	{"group", group},
	{"failover/healthy", failover("healthy", 0, 0)},
	{"failover/syncs-350ms", failover("syncs of 0.35 s", 350*time.Millisecond, 0)},
	{"failover/syncs-1s", failover("syncs of 1 s", time.Second, 0)},
	{"failover/round-trips-120ms", failover("round trips of 120 ms", 0, 120*time.Millisecond)},
	{"failover/round-trips-300ms", failover("round trips of 300 ms", 0, 300*time.Millisecond)},
	{"failover/hand-over", handOver},
	{"failover/crowded-hand-over", crowdedHandOver},
	{"million", million},
}

// choose returns the parts with that name, or with that name before the slash.
func choose(name string) (chosen []part) {
	var names []string
	for _, p := range parts {
		if names = append(names, p.name); p.name == name || path.Dir(p.name) == name {
			chosen = append(chosen, p)
		}
	}
	if chosen == nil {
		lab.Failf("there is no part %q: the parts are %s", name, strings.Join(names, ", "))
	}
	return chosen
}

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
		choose(names[1])[0].measure()
		return
	}
	var chosen []part
	for _, name := range names {
		chosen = append(chosen, choose(name)...)
	}
	if chosen == nil {
		chosen = parts
	}
	root = lab.Must(os.MkdirTemp("", "tenure-bench-"))
	etcd, _, _ := strings.Cut(lab.Run("etcd", "--version"), "\n")
	fmt.Printf("Redis %s; %s; medians of %d rounds, with their range\n\n", strings.Fields(lab.Run("redis-server", "--version"))[2], etcd, rounds())
	row("", "tenure", "Redis or etcd", "ratio", "target")
	row("---", "---:", "---:", "---:", "---")
	for _, p := range chosen {
		command := lab.Sandbox("sandbox", p.name, root)
		command.Stdout = os.Stdout
		log := lab.Must(os.Create(root + "/" + path.Base(p.name) + ".log"))
		command.Stderr = log
		if err := command.Run(); err != nil {
			lab.Failf("%s: %v: see %s", p.name, err, log.Name())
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

// compare prints a row. A target that ends in × is for the ratio, and any other for our figure.
func compare(what string, decimals int, ours, theirs samples, target string) {
	ratio, judged := ours.median()/theirs.median(), ours.median()
	if strings.HasSuffix(target, "×") {
		judged = ratio
	}
	row(what, ours.format(decimals), theirs.format(decimals), fmt.Sprintf("%.2f ×", ratio), verdict(judged, target))
}

func state(what string, decimals int, ours samples, target string) {
	row(what, ours.format(decimals), "", "", verdict(ours.median(), target))
}

// verdict adds to a target, such as "≤ 2", whether the figure meets it.
func verdict(figure float64, target string) string {
	if target == "" {
		return ""
	}
	words := strings.Fields(target)
	bound := lab.Must(strconv.ParseFloat(words[1], 64))
	if map[string]bool{"<": figure < bound, "≤": figure <= bound, "≥": figure >= bound}[words[0]] {
		return target + ": met"
	}
	return target + ": missed"
}
