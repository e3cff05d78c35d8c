package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tenure/tests/lock_server_faults/history"
	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/load"
)

// report is the result of a scenario. The sandbox passes it on as JSON.
type report struct {
	Operations int
	Grants     int
	Unknown    int // operations without a reply
	Survivors  int // locks that were held across the fault
	Kills      int
	Outage     time.Duration
	Overrun    time.Duration
	Violations map[history.Violation]int
	Examples   []string // one for each kind of violation
	Problems   []string // all other reasons to fail
	Notes      []string
}

func (r *report) passed() bool { return len(r.Violations) == 0 && len(r.Problems) == 0 }

// judge checks the history, and writes the evidence of a failure to the directory.
func (r *report) judge(workload *load.Workload, directory string) {
	operations, complaints := workload.Results()
	slices.SortFunc(operations, history.ByCall)
	r.Operations = len(operations)
	for _, o := range operations {
		if o.Outcome == history.Unknown {
			r.Unknown++
		} else if o.Outcome == history.Yes && o.Kind == history.Acquire {
			r.Grants++
		}
	}
	r.Problems = append(r.Problems, complaints[:min(len(complaints), 3)]...)

	verdict := history.Check(operations, lab.Timeout)
	r.Overrun = verdict.Overrun
	if len(verdict.Undecided) > 0 {
		r.Problems = append(r.Problems, fmt.Sprint("Porcupine timed out on ", verdict.Undecided))
	}
	var findings []string
	for _, finding := range verdict.Findings {
		first := finding.Evidence[0]
		text := fmt.Sprintf("%s: %s", finding.Violation, first.Name)
		if finding.Violation != history.NotLinearizable {
			text += fmt.Sprintf("\n        %v\n        %v", first, finding.Evidence[1])
		} else if r.Violations[finding.Violation] == 0 {
			lab.Check(history.Visualize(history.ByName(operations)[first.Name], lab.Timeout, filepath.Join(directory, "porcupine.html")))
		}
		findings = append(findings, text)
		if r.Violations[finding.Violation]++; r.Violations[finding.Violation] == 1 {
			r.Examples = append(r.Examples, text)
		}
	}
	writeLines(filepath.Join(directory, "findings.txt"), findings)
	writeLines(filepath.Join(directory, "history.txt"), operations)
}

func writeLines[T any](path string, lines []T) {
	var text []byte
	for _, line := range lines {
		text = fmt.Appendln(text, line)
	}
	lab.Check(os.WriteFile(path, text, 0o644))
}

// add adds the figures of another run.
func (r *report) add(other report) {
	r.Operations += other.Operations
	r.Grants += other.Grants
	r.Unknown += other.Unknown
	r.Survivors += other.Survivors
	r.Kills += other.Kills
	r.Outage, r.Overrun = max(r.Outage, other.Outage), max(r.Overrun, other.Overrun)
	for violation, count := range other.Violations {
		r.Violations[violation] += count
	}
}

const (
	rowFormat = "%-4v %-30v %7v %7v %7v %5v %7v %7v | %7v %5v %7v %7v %7v %12v  %v"
	legend    = `unknown: commands without a reply. kept: locks held across the fault. outage: the longest time without a new lock
in some shard. overrun: the longest time that a lock was seen after its TTL. Right of the bar, all must be 0.`
)

func printHeader() {
	printRow("", "", "", "", "", "", "", "", "two", "", "", "changed", "falling", "not", "")
	printRow("", "scenario", "ops", "grants", "unknown", "kept", "outage", "overrun",
		"holders", "lost", "revived", "tokens", "tokens", "linearizable", "")
}

func printRow(cells ...any) { fmt.Println(strings.TrimRight(fmt.Sprintf(rowFormat, cells...), " ")) }

func (r *report) print(verdict, name string) {
	seconds := func(duration time.Duration) string { return fmt.Sprintf("%.2f s", duration.Seconds()) }
	cells := []any{verdict, name, r.Operations, r.Grants, r.Unknown, r.Survivors, seconds(r.Outage), seconds(r.Overrun)}
	for _, violation := range history.Violations {
		cells = append(cells, r.Violations[violation])
	}
	printRow(append(cells, strings.Join(r.Notes, "; "))...)
}
