package main

import (
	"context"
	"errors"
	"slices"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/load"
)

// rival is a group of three or three nodes of etcd, with default settings.
type rival interface {
	nodes() []*lab.Node
	leader() *lab.Node
	// connect returns a new client of the node. It ends with the rival.
	connect(*lab.Node) load.Writer
	// has reports whether the node finds a name. It fails if the node can't tell.
	has(node *lab.Node, name string) bool
	close()
}

// sideBySide measures both rivals in turns, on hosts whose links can be delayed.
func sideBySide(measure func(rival, *lab.Network) time.Duration) (ours, theirs samples) {
	turn := func(seconds *samples, start func(*lab.Network, string) rival) func() {
		return func() {
			inDirectory(func(directory string) {
				network := lab.NewBridge()
				defer network.Close()
				r := start(network, directory)
				defer r.close()
				*seconds = append(*seconds, measure(r, network).Seconds())
			})
		}
	}
	inTurns(turn(&ours, startGroup), turn(&theirs, startEtcd))
	return ours, theirs
}

func except(nodes []*lab.Node, node *lab.Node) []*lab.Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(other *lab.Node) bool { return other == node })
}

func killRunning(nodes []*lab.Node) {
	lab.Kill(slices.DeleteFunc(slices.Clone(nodes), func(node *lab.Node) bool { return !node.IsRunning() })...)
}

type groupRival struct{ *lab.Deployment }

func startGroup(network *lab.Network, directory string) rival {
	return groupRival{lab.Deploy(network, directory, lab.Group, lab.PlainDisk)}
}

func (g groupRival) nodes() []*lab.Node                 { return g.Nodes }
func (g groupRival) leader() *lab.Node                  { return g.Leader() }
func (g groupRival) connect(node *lab.Node) load.Writer { return load.NewWriter(node.Address) }
func (g groupRival) close()                             { killRunning(g.Nodes) }

func (g groupRival) has(node *lab.Node, name string) (isFound bool) {
	g.Await("EXISTS", func() bool {
		reply := node.Ask(lab.Timeout, "EXISTS", name)
		isFound = reply.Integer == 1
		return reply.Code() == ""
	})
	return isFound
}

type etcdRival struct {
	members []*lab.Node
	ctx     context.Context // of all clients
	cancel  func()
}

func startEtcd(network *lab.Network, directory string) rival {
	ctx, cancel := context.WithCancel(context.Background())
	return etcdRival{network.StartEtcd(directory, 3), ctx, cancel}
}

func (e etcdRival) nodes() []*lab.Node { return e.members }

func (e etcdRival) close() {
	e.cancel()
	killRunning(e.members)
}

func (e etcdRival) client(node *lab.Node) *etcd.Client {
	client := lab.Must(etcd.New(etcd.Config{Endpoints: []string{node.Address}, Logger: zap.NewNop()}))
	context.AfterFunc(e.ctx, func() { client.Close() })
	return client
}

func (e etcdRival) leader() (leader *lab.Node) {
	lab.Await("a leader of etcd", func() bool {
		return slices.ContainsFunc(e.members, func(node *lab.Node) bool {
			leader = node
			status, err := e.client(node).Status(e.ctx, node.Address)
			return err == nil && status.Leader == status.Header.MemberId
		})
	})
	return leader
}

func (e etcdRival) connect(node *lab.Node) load.Writer {
	client := e.client(node)
	return func(name string) error {
		isFree := etcd.Compare(etcd.CreateRevision(name), "=", 0)
		reply, err := client.Txn(e.ctx).If(isFree).Then(etcd.OpPut(name, value)).Commit()
		if err == nil && !reply.Succeeded {
			return errors.New(name + " was refused")
		}
		return err
	}
}

func (e etcdRival) has(node *lab.Node, name string) (isFound bool) {
	client := e.client(node)
	lab.Await("a read of etcd", func() bool {
		reply, err := client.Get(e.ctx, name)
		isFound = err == nil && reply.Count == 1
		return err == nil
	})
	return isFound
}
