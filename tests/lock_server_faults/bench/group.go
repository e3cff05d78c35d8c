package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	etcd "go.etcd.io/etcd/client/v3"

	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/resp"
)

const (
	groupClients = 50
	value        = "0123456789abcdefghij"
)

// locker is a client with a connection of its own. It fails unless the lock is granted.
type locker func(name string)

type figures struct{ rates, p99s samples }

// group compares a group of three with three etcd nodes, under the same load generator.
func group() {
	for _, placement := range []string{"at all nodes", "at the leader"} {
		var ours, theirs figures
		atLeader := placement == "at the leader"
		inTurns(func() { measureGroup(&ours, atLeader) }, func() { measureEtcd(&theirs, atLeader) })
		what := fmt.Sprintf("group of three, %d clients %s: ", groupClients, placement)
		compare(what+"locks a second", 0, ours.rates, theirs.rates, "≥ 6 ×")
		compare(what+"p99, ms", 1, ours.p99s, theirs.p99s, "< 1 ×")
	}
}

func measureGroup(f *figures, atLeader bool) {
	withDeployment(lab.Group, func(d *lab.Deployment) {
		nodes := d.Nodes
		if atLeader {
			nodes = []*lab.Node{d.Leader()}
		}
		var lockers []locker
		for i := range groupClients {
			connection := lab.Must(resp.Dial(nodes[i%len(nodes)].Address, lab.Timeout))
			defer connection.Close()
			lockers = append(lockers, func(name string) {
				if reply := lab.Must(connection.Do(lab.Timeout, "TENURE.LOCK", name, value, "PX", "600000")); reply.Kind != resp.Integer {
					lab.Failf("%s: %v", name, reply)
				}
			})
		}
		f.measure(lockers)
	})
}

// measureEtcd takes one lease for each client, and one transaction for each lock. The reply has a revision as the token.
func measureEtcd(f *figures, atLeader bool) {
	ctx := context.Background()
	connect := func(node *lab.Node) *etcd.Client {
		return lab.Must(etcd.New(etcd.Config{Endpoints: []string{node.Address}, DialTimeout: lab.Timeout}))
	}
	inDirectory(func(directory string) {
		nodes := lab.NewLoopback().StartEtcd(directory, 3)
		defer lab.Kill(nodes...)
		if atLeader {
			nodes = slices.DeleteFunc(slices.Clone(nodes), func(node *lab.Node) bool {
				client := connect(node)
				defer client.Close()
				status := lab.Must(client.Status(ctx, node.Address))
				return status.Leader != status.Header.MemberId
			})
		}
		var lockers []locker
		for i := range groupClients {
			client := connect(nodes[i%len(nodes)])
			defer client.Close()
			lease := etcd.WithLease(lab.Must(client.Grant(ctx, 600)).ID)
			lockers = append(lockers, func(name string) {
				isFree := etcd.Compare(etcd.CreateRevision(name), "=", 0)
				if !lab.Must(client.Txn(ctx).If(isFree).Then(etcd.OpPut(name, value, lease)).Commit()).Succeeded {
					lab.Failf("%s was refused", name)
				}
			})
		}
		f.measure(lockers)
	})
}

// measure has each client take new locks, one after another. The first part of the run is a warm-up.
func (f *figures) measure(lockers []locker) {
	length := scaled(5 * time.Second)
	from := lab.Now() + length/5
	latencies := make([]samples, len(lockers))
	var running sync.WaitGroup
	for client, lock := range lockers {
		running.Go(func() {
			for i := 0; ; i++ {
				sent := lab.Now()
				lock(fmt.Sprintf("lock:%02d:%08d", client, i))
				now := lab.Now()
				if now > from+length {
					return
				}
				if now > from {
					latencies[client] = append(latencies[client], milliseconds(now-sent))
				}
			}
		})
	}
	running.Wait()
	all := slices.Concat(latencies...)
	f.rates, f.p99s = append(f.rates, float64(len(all))/length.Seconds()), append(f.p99s, all.quantile(0.99))
}

func milliseconds(duration time.Duration) float64 { return duration.Seconds() * 1000 }
