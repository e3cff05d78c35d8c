package lab

import (
	"fmt"
	"os"
	"strings"
)

// Network gives out hosts. Clients run in the sandbox's own namespace, and reach them all.
type Network struct {
	hosts    []*Host
	loopback bool
	tunnels  []*os.File // of the delayed links
}

// Host is a network namespace on the bridge, or a loopback address.
type Host struct {
	IP        string
	namespace string // empty on loopback
}

// ClientIP is the address of the clients on the bridge.
const ClientIP = "10.77.0.254"

func ip(format string, arguments ...any) {
	Run(strings.Fields("ip " + fmt.Sprintf(format, arguments...))...)
}

// NewBridge makes a network whose links can fail.
func NewBridge() *Network {
	ip("link add name hub type bridge")
	ip("addr add %s/24 dev hub", ClientIP)
	// A bridge without an address of its own changes it as ports come and go.
	ip("link set hub address 02:00:00:00:00:fe up")
	return &Network{}
}

// Close removes a bridge and its hosts, so that the sandbox can have another.
func (n *Network) Close() {
	n.EndDelays()
	for _, host := range n.hosts {
		ip("link delete to-%s", host.namespace)
		ip("netns delete %s", host.namespace)
	}
	ip("link delete hub")
}

// NewLoopback makes a network without faults, which takes less CPU time.
func NewLoopback() *Network { return &Network{loopback: true} }

func (n *Network) addHost(name string) *Host {
	number := len(n.hosts) + 1
	host := &Host{IP: fmt.Sprint("127.0.0.", number)}
	if !n.loopback {
		host = &Host{IP: fmt.Sprint("10.77.0.", number), namespace: name}
		ip("netns add %s", name)
		ip("link add name to-%s type veth peer name eth netns %[1]s", name)
		ip("link set to-%s master hub up", name)
		ip("-n %s addr add %s/24 dev eth", name, host.IP)
		ip("-n %s link set eth up", name)
		ip("-n %s link set lo up", name)
	}
	n.hosts = append(n.hosts, host)
	return host
}

func (h *Host) command(words ...string) []string {
	if h.namespace == "" {
		return words
	}
	return append([]string{"ip", "netns", "exec", h.namespace}, words...)
}

// drop discards the packets that match an nftables expression. The hook is `input` or `output`.
func (h *Host) drop(hook, match string) { h.addRule(hook, match+" drop") }

func (h *Host) addRule(hook, rule string) {
	Logf("%s, %s: %s", h.namespace, hook, rule)
	Run(h.command("nft", fmt.Sprintf(
		"add table ip faults; add chain ip faults %s { type filter hook %[1]s priority 0; }; add rule ip faults %[1]s %s",
		hook, rule))...)
}

func addresses(nodes []*Node) string {
	var all []string
	for _, node := range nodes {
		all = append(all, node.IP)
	}
	return "{ " + strings.Join(all, ", ") + " }"
}

// DropFrom discards all packets from these nodes.
func (h *Host) DropFrom(nodes ...*Node) { h.drop("input", "ip saddr "+addresses(nodes)) }

// DropConnectionsFrom breaks the connections that these nodes open. Those that this host opens to them work.
func (h *Host) DropConnectionsFrom(nodes ...*Node) {
	h.drop("input", fmt.Sprintf("ip saddr %s tcp dport %d", addresses(nodes), port))
}

// RefuseConnectionsFrom answers the new connections of these nodes with a reset.
func (h *Host) RefuseConnectionsFrom(nodes ...*Node) {
	h.addRule("input", fmt.Sprintf("ip saddr %s tcp dport %d tcp flags syn reject with tcp reset", addresses(nodes), port))
}

// DropFromClients discards all packets from the clients.
func (h *Host) DropFromClients() { h.drop("input", "ip saddr "+ClientIP) }

// DropToClients discards all packets to the clients: requests have an effect, and replies are lost.
func (h *Host) DropToClients() { h.drop("output", "ip daddr "+ClientIP) }

// LosePackets discards a random share of the incoming packets.
func (h *Host) LosePackets(percent int) {
	h.drop("input", fmt.Sprint("numgen random mod 100 < ", percent))
}

// Partition separates two sets of nodes. Clients still reach both.
func Partition(these, those []*Node) {
	for _, node := range these {
		node.DropFrom(those...)
	}
	for _, node := range those {
		node.DropFrom(these...)
	}
}

// Heal ends all partitions and packet loss.
func (n *Network) Heal() {
	for _, host := range n.hosts {
		Run(host.command("nft", "add table ip faults; delete table ip faults")...)
	}
	Logf("the network is healed")
}

// Connections counts the TCP connections between this host and these nodes.
func (h *Host) Connections(nodes ...*Node) (count int) {
	for _, node := range nodes {
		count += strings.Count(Run(h.command("ss", "-Htn", "state", "established", "dst", node.IP)...), "\n")
	}
	return count
}

// ResetConnections aborts the TCP connections between this host and a node.
func (h *Host) ResetConnections(node *Node) {
	closed := strings.Count(Run(h.command("ss", "--kill", "-Htn", "state", "established", "dst", node.IP)...), node.IP+":")
	if closed == 0 {
		Failf("%s reset no connection with %s: does the kernel have CONFIG_INET_DIAG_DESTROY?", h.namespace, node.Name)
	}
	Logf("%s has reset %d connections with %s", h.namespace, closed, node.Name)
}
