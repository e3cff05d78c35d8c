package main

import (
	"encoding/csv"
	"fmt"
	"math"
	"os/exec"
	"strconv"
	"strings"

	"tenure/tests/lock_server_faults/lab"
)

// server compares one server with a Redis that has `appendfsync always`.
func server() {
	for _, c := range []struct {
		name, target             string
		clients, depth, requests int
	}{
		{"1 client", "≥ 0.9 ×", 1, 1, 10_000},
		{"50 clients", "≥ 1.2 ×", 50, 1, 200_000},
		{"50 clients, pipeline depth 16", "≥ 1.5 ×", 50, 16, 800_000},
	} {
		var ours, theirs samples
		measure := func(mode lab.Mode, rates *samples) func() {
			return func() {
				withDeployment(mode, func(d *lab.Deployment) {
					*rates = append(*rates, grantRate(d.Nodes[0], c.clients, c.depth, scaled(c.requests)))
				})
			}
		}
		inTurns(measure(lab.Server, &ours), measure(lab.Redis, &theirs))
		compare("one server, "+c.name+": locks a second", 0, ours, theirs, c.target)
	}
}

// grantRate runs redis-benchmark, which takes little CPU time from the server. Names are random, so a few repeat.
func grantRate(node *lab.Node, clients, depth, requests int) float64 {
	_, port, _ := strings.Cut(node.Address, ":")
	options := fmt.Sprintf("-h %s -p %s -c %d -P %d -n %d -r %d --csv SET lock:__rand_int__ 0123456789abcdefghij NX PX 600000",
		node.IP, port, clients, depth, requests, math.MaxInt32)
	output := lab.Must(exec.Command("redis-benchmark", strings.Fields(options)...).Output())
	table := lab.Must(csv.NewReader(strings.NewReader(string(output))).ReadAll())
	if held := node.Ask(lab.Timeout, "DBSIZE").Integer; held < int64(requests)*999/1000 {
		lab.Failf("only %d of %d requests were grants", held, requests)
	}
	return lab.Must(strconv.ParseFloat(table[1][1], 64))
}
