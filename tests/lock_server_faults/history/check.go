package history

import (
	"maps"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// Verdict is the result of all checks of a history.
type Verdict struct {
	Findings  []Finding
	Undecided []string // the names for which Porcupine timed out: the history has not passed
	Overrun   time.Duration
}

// Check runs all checks. The timeout is Porcupine's, for each name.
func Check(operations []Operation, timeout time.Duration) (verdict Verdict) {
	names := ByName(operations)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		operations := names[name]
		verdict.Findings = append(verdict.Findings, Count(operations)...)
		verdict.Overrun = max(verdict.Overrun, Overrun(operations))
		switch Linearize(operations, timeout) {
		case porcupine.Illegal:
			verdict.Findings = append(verdict.Findings, Finding{NotLinearizable, operations[:1]})
		case porcupine.Unknown:
			verdict.Undecided = append(verdict.Undecided, name)
		}
	}
	return verdict
}
