package load

import (
	"time"

	"tenure/tests/lock_server_faults/lab"
)

// WatchReadiness compares a node's /readyz with its grants. The returned function ends that, and returns the longest time
// in which the node said that it was ready and granted nothing.
func WatchReadiness(node *lab.Node) (stop func() time.Duration) {
	const interval = 100 * time.Millisecond
	probe := StartProbe(func() []string { return []string{node.Address} }, 1, interval)
	result := make(chan time.Duration)
	go func() {
		var longest time.Duration
		for unready := lab.Now(); ; {
			if asked := lab.Now(); node.IsReady() {
				longest = max(longest, asked-max(unready, probe.lastGrant()))
			} else {
				unready = lab.Now()
			}
			select {
			case result <- longest:
				probe.Stop()
				return
			case <-time.After(interval):
			}
		}
	}()
	return func() time.Duration { return <-result }
}
