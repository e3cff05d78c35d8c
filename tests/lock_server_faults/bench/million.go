package main

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/resp"
)

const (
	pipelineDepth = 100
	hour          = "3600000"
)

// million measures one server that holds a million locks, with names of 16 bytes and values of 20.
func million() {
	count := scaled(1_000_000)
	var memory, memoryLater, rest, restart samples
	var reads, grants stalls
	for range rounds() {
		withDeployment(lab.Server, func(d *lab.Deployment) {
			node := d.Nodes[0]
			connection := lab.Must(resp.Dial(node.Address, lab.Timeout))
			defer connection.Close()
			for first := 0; first < count; first += pipelineDepth {
				pipeline(connection, "TENURE.LOCK", first)
			}
			time.Sleep(scaled(3 * time.Second))
			memory = append(memory, resident(node)/float64(count))

			before, began := cpuTime(node), lab.Now()
			time.Sleep(scaled(10 * time.Second))
			rest = append(rest, 100*(cpuTime(node)-before).Seconds()/(lab.Now()-began).Seconds())

			probeCompactions(node, connection, count, &reads, &grants)
			memoryLater = append(memoryLater, resident(node)/float64(count))

			lab.Kill(node)
			began = lab.Now()
			node.Start()
			d.Await("the restart", func() bool { return node.Ask(lab.Timeout, "SET", "restarted", value, "NX").IsOK() })
			restart = append(restart, (lab.Now() - began).Seconds())
			if held := node.Ask(lab.Timeout, "DBSIZE").Integer; held < int64(count) {
				lab.Failf("%d of %d locks are left after the restart", held, count)
			}
		})
	}
	what := fmt.Sprint(count, " locks: ")
	state(what+"from the start after `kill -9` to a grant, s", 2, restart, "≤ 3")
	state(what+"CPU at rest, % of a core", 1, rest, "≤ 1")
	state(what+"longest read during renewals and compaction, ms", 1, reads.longest, "≤ 10")
	state(what+"longest grant during renewals and compaction, ms", 1, grants.longest, "≤ 10")
	state(what+"p99 of those grants, ms", 1, grants.p99, "")
	state(what+"resident bytes a lock", 0, memory, "≤ 350")
	state(what+"the same after compaction", 0, memoryLater, "≤ 350")
}

func heldName(number int) string { return fmt.Sprintf("lock:%011d", number) }

// pipeline acquires or renews the locks from that number on.
func pipeline(connection *resp.Conn, command string, first int) {
	var commands [][]string
	for i := range pipelineDepth {
		commands = append(commands, []string{command, heldName(first + i), value, "PX", hour})
	}
	for _, reply := range lab.Must(connection.Pipeline(lab.Timeout, commands)) {
		if reply.Integer <= 0 {
			lab.Failf("%s: %v", command, reply)
		}
	}
}

type stalls struct{ longest, p99 samples }

// probeCompactions renews locks until two compactions are counted, so that at least one lies wholly in the measurement.
// Meanwhile one client reads and one acquires, each with a pause of 1 ms.
func probeCompactions(node *lab.Node, connection *resp.Conn, count int, reads, grants *stalls) {
	var (
		stopped atomic.Bool
		running sync.WaitGroup
	)
	probe := func(results *stalls, command func(int) []string) {
		connection := lab.Must(resp.Dial(node.Address, lab.Timeout))
		defer connection.Close()
		var latencies samples
		for i := 0; !stopped.Load(); i++ {
			words, sent := command(i), lab.Now()
			if reply := lab.Must(connection.Do(lab.Timeout, words...)); reply.Kind != resp.Text {
				lab.Failf("%v: %v", words, reply)
			}
			latencies = append(latencies, milliseconds(lab.Now()-sent))
			time.Sleep(time.Millisecond)
		}
		results.longest, results.p99 = append(results.longest, slices.Max(latencies)), append(results.p99, latencies.quantile(0.99))
	}
	running.Go(func() { probe(reads, func(i int) []string { return []string{"GET", heldName(i % count)} }) })
	running.Go(func() {
		probe(grants, func(i int) []string { return []string{"SET", fmt.Sprint("probe:", i), value, "NX", "PX", "1000"} })
	})
	deadline := lab.Now() + 10*lab.Timeout
	for goal, next := node.Compactions()+2, 0; node.Compactions() < goal; {
		if lab.Now() > deadline {
			lab.Failf("renewals cause no compaction")
		}
		for range 200 {
			pipeline(connection, "TENURE.RENEW", next)
			next = (next + pipelineDepth) % count
		}
	}
	stopped.Store(true)
	running.Wait()
}

// resident is the resident memory of the whole process, in bytes.
func resident(node *lab.Node) float64 {
	var size, pages int
	lab.Must(fmt.Sscan(string(lab.Must(os.ReadFile(fmt.Sprintf("/proc/%d/statm", node.PID())))), &size, &pages))
	return float64(pages * os.Getpagesize())
}

// cpuTime is the time on a CPU of all threads, including those that have ended.
func cpuTime(node *lab.Node) time.Duration {
	const tick = 10 * time.Millisecond // USER_HZ
	fields := strings.Fields(string(lab.Must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", node.PID())))))
	user, system := lab.Must(strconv.Atoi(fields[13])), lab.Must(strconv.Atoi(fields[14]))
	return time.Duration(user+system) * tick
}
