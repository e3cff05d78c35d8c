package lab

import (
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// Mode is a way to deploy lock servers.
type Mode string

const (
	Server   Mode = "server"
	Group    Mode = "group"
	Group5   Mode = "group5"   // a group of five
	Cluster  Mode = "cluster"  // three nodes and etcd
	Postgres Mode = "postgres" // a cluster on PostgreSQL
	Redis    Mode = "redis"    // a Redis that syncs before each reply; added nodes are its replicas
)

// IsGroup reports whether the nodes replicate their locks.
func (m Mode) IsGroup() bool { return m == Group || m == Group5 }

// IsSharded reports whether the nodes coordinate through a store.
func (m Mode) IsSharded() bool { return m == Cluster || m == Postgres }

// Deployment is a set of lock servers with default settings. Only Addresses may be called concurrently.
type Deployment struct {
	*Network
	Mode      Mode
	Nodes     []*Node // the members
	Store     *Node   // of a sharded cluster
	directory string
	disk      Disk
	peers     string // the first members of a group
	all       []*Node
	addresses atomic.Pointer[[]string]

	nameServer net.PacketConn // of UseNames
}

// Deploy starts the program that TENURE_BIN names, and waits until all nodes serve.
func Deploy(network *Network, directory string, mode Mode, disk Disk) *Deployment {
	d := Plan(network, directory, mode, disk)
	d.Launch()
	d.Settle()
	return d
}

// Plan gives the nodes their hosts and disks, and does not start them.
func Plan(network *Network, directory string, mode Mode, disk Disk) *Deployment {
	d := &Deployment{Network: network, Mode: mode, directory: directory, disk: disk}
	switch mode {
	case Cluster:
		d.Store = network.StartEtcd(directory, 1)[0]
	case Postgres:
		d.Store = network.startPostgres(directory)
	}
	if mode.IsSharded() {
		Run(os.Getenv("TENURE_BIN"), "cluster", "found", "test", "--store", d.storeURL())
	}
	for range map[Mode]int{Server: 1, Redis: 1, Group: 3, Group5: 5, Cluster: 3, Postgres: 3}[mode] {
		d.newNode()
	}
	d.peers = strings.Join(d.Addresses(), ",")
	return d
}

// Launch starts the planned nodes, and does not wait for them.
func (d *Deployment) Launch() {
	for _, node := range d.Nodes {
		d.launch(node)
	}
}

// AddNode starts one more node, and tells the clients. It does not change the membership of a group.
func (d *Deployment) AddNode() *Node {
	node := d.newNode()
	d.launch(node)
	return node
}

// Retire kills a node that is no longer a member, if it runs, and tells the clients.
func (d *Deployment) Retire(node *Node) {
	if node.IsRunning() {
		Kill(node)
	}
	node.process = nil
	d.setNodes(d.Except(node))
}

func (d *Deployment) newNode() *Node {
	node := d.addNode(d.directory, fmt.Sprint("n", len(d.all)+1))
	node.attach(d.disk)
	d.all = append(d.all, node)
	d.setNodes(append(d.Nodes, node))
	return node
}

func (d *Deployment) setNodes(nodes []*Node) {
	var addresses []string
	for _, node := range nodes {
		addresses = append(addresses, node.Address)
	}
	d.Nodes = nodes
	d.addresses.Store(&addresses)
}

func (d *Deployment) storeURL() string {
	if d.Mode == Postgres {
		return "postgres://postgres@" + d.Store.Address + "/postgres"
	}
	return "etcd://" + d.Store.Address
}

func (d *Deployment) launch(node *Node) {
	serve := []string{os.Getenv("TENURE_BIN"), "serve", "--listen", node.Address, "--metrics", fmt.Sprint(node.IP, ":", metricsPort)}
	// Only the lab's hosts are in its network.
	serve = append(serve, "--open-to-anyone")
	switch d.Mode {
	case Server:
		node.words = append(serve, "--data", node.data())
	case Group, Group5:
		node.words = append(serve, "--data", node.data(), "--group", "test", "--peers", d.peers)
		node.variables = append(node.variables, "TENURE_GROUP_SECRET=the secret of a test group")
	case Cluster, Postgres:
		node.words = append(serve, "--cluster", "test", "--store", d.storeURL())
	case Redis:
		node.words = []string{
			"redis-server", "--bind", node.IP, "--port", fmt.Sprint(port), "--protected-mode", "no", "--dir", node.disk(),
			"--save", "", "--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0",
		}
		if primary := d.Nodes[0]; node != primary {
			node.words = append(node.words, "--replicaof", primary.IP, fmt.Sprint(port))
		}
	}
	node.Start()
}

// Addresses are those of the members.
func (d *Deployment) Addresses() []string { return *d.addresses.Load() }

// Except returns the other members.
func (d *Deployment) Except(nodes ...*Node) []*Node {
	return slices.DeleteFunc(slices.Clone(d.Nodes), func(node *Node) bool { return slices.Contains(nodes, node) })
}

// Hosts returns the members and the store, except these nodes.
func (d *Deployment) Hosts(except ...*Node) []*Node {
	if d.Store == nil {
		return d.Except(except...)
	}
	return append(d.Except(except...), d.Store)
}

// Await is lab.Await, but fails at once if a server exits.
func (d *Deployment) Await(what string, condition func() bool) {
	Await(what, func() bool {
		for _, node := range d.Hosts() {
			node.CheckRunning()
		}
		return condition()
	})
}

// Settle waits until every member is in service.
func (d *Deployment) Settle() {
	for _, node := range d.Nodes {
		d.Await(node.Name+" to be in service", func() bool { return d.isInService(node) })
	}
	Logf("all nodes are in service")
}

func (d *Deployment) isInService(node *Node) bool {
	if !d.Mode.IsSharded() {
		return node.Grants() && (!d.Mode.IsGroup() || node.isVoterOf(len(d.Nodes)))
	}
	slots, owners := int64(0), map[string]bool{}
	for _, served := range node.Ask(5*time.Second, "CLUSTER", "SLOTS").Items {
		slots += served.Items[1].Integer - served.Items[0].Integer + 1
		owners[served.Items[2].Items[0].Text] = true
	}
	return slots == 16384 && len(owners) == len(d.Nodes) && owners[node.IP]
}

// CheckLogs fails if a thread of any server has panicked.
func (d *Deployment) CheckLogs() {
	for _, node := range d.all {
		for line := range strings.Lines(string(Must(os.ReadFile(node.log())))) {
			if strings.Contains(line, "panicked at") {
				Failf("%s: %s", node.Name, strings.TrimSpace(line))
			}
		}
	}
}
