package main

import (
	"fmt"
	"sync"
	"time"

	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/resp"
)

// recipe is a way to take and release a lock. Each of its commands replies OK or 1.
type recipe struct {
	name     string
	scripts  []string
	commands func(sums []string, name, holder string) [][]string
}

const releaseString = `if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0`

var recipes = []recipe{
	{"SET NX and a script", []string{releaseString}, func(sums []string, name, holder string) [][]string {
		return [][]string{{"SET", name, holder, "NX", "PX", "30000"}, {"EVALSHA", sums[0], "1", name, holder}}
	}},
	{"two scripts", []string{
		`if redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then return 1 end return 0`, releaseString,
	}, func(sums []string, name, holder string) [][]string {
		return [][]string{{"EVALSHA", sums[0], "1", name, holder, "30000"}, {"EVALSHA", sums[1], "1", name, holder}}
	}},
	{"reentrant, in a hash", []string{
		`if redis.call('exists', KEYS[1]) == 1 and redis.call('hexists', KEYS[1], ARGV[1]) == 0 then return 0 end
		redis.call('hincrby', KEYS[1], ARGV[1], 1)
		return redis.call('pexpire', KEYS[1], ARGV[2])`,
		`if redis.call('hexists', KEYS[1], ARGV[1]) == 0 then return 0 end
		if redis.call('hincrby', KEYS[1], ARGV[1], -1) == 0 then
			redis.call('del', KEYS[1])
			redis.call('publish', KEYS[2], 0)
		end
		return 1`,
	}, func(sums []string, name, holder string) [][]string {
		return [][]string{
			{"EVALSHA", sums[0], "1", name, holder, "30000"}, {"EVALSHA", sums[1], "2", name, name + ":released", holder},
		}
	}},
}

// scripts compares the CPU time of one server with that of a Redis that has `appendfsync always`.
func scripts() {
	for _, r := range recipes {
		for _, c := range []struct {
			name                  string
			clients, depth, locks int
		}{
			{"1 client", 1, 1, 5_000},
			{"50 clients", 50, 1, 50_000},
			{"50 clients, pipeline depth 16", 50, 16, 160_000},
		} {
			var ours, theirs samples
			measure := func(mode lab.Mode, times *samples) func() {
				return func() {
					withDeployment(mode, func(d *lab.Deployment) {
						rounds := scaled(c.locks) / c.clients / c.depth
						spent := lockAndRelease(d.Nodes[0], r, c.clients, c.depth, rounds)
						*times = append(*times, spent.Seconds()*1e6/float64(rounds*c.clients*c.depth))
					})
				}
			}
			inTurns(measure(lab.Server, &ours), measure(lab.Redis, &theirs))
			compare(r.name+", "+c.name+": µs of CPU time per lock and release", 1, ours, theirs, "≤ 1 ×")
		}
	}
}

// lockAndRelease returns the server's CPU time. In each round, a client takes `depth` locks, and then releases them.
func lockAndRelease(node *lab.Node, r recipe, clients, depth, rounds int) time.Duration {
	var sums []string
	for _, script := range r.scripts {
		sums = append(sums, node.Ask(lab.Timeout, "SCRIPT", "LOAD", script).Text)
	}
	before := cpuTime(node)
	var running sync.WaitGroup
	for client := range clients {
		running.Go(func() {
			conn := lab.Must(resp.Dial(node.Address, lab.Timeout))
			defer conn.Close()
			for round := range rounds {
				var steps [2][][]string
				for lock := range depth {
					holder := fmt.Sprintf("%016d%08d%08d", round, client, lock)
					for at, command := range r.commands(sums, fmt.Sprintf("lock:%d:%d", client, lock), holder) {
						steps[at] = append(steps[at], command)
					}
				}
				for _, commands := range steps {
					for _, reply := range lab.Must(conn.Pipeline(lab.Timeout, commands)) {
						if !reply.IsOK() && reply.Integer != 1 {
							lab.Failf("%v: %v", commands[0], reply)
						}
					}
				}
			}
		})
	}
	running.Wait()
	return cpuTime(node) - before
}
