package lab

import (
	"fmt"
	"path/filepath"
	"strings"
	"time"
)

// Network gives out hosts. Clients run in the sandbox's own namespace, and reach them all.
type Network struct {
	hosts    []*Host
	loopback bool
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
func (h *Host) drop(hook, match string) {
	Logf("%s drops %s: %s", h.namespace, hook, match)
	Run(h.command("nft", fmt.Sprintf(
		"add table ip faults; add chain ip faults %s { type filter hook %[1]s priority 0; }; add rule ip faults %[1]s %s drop",
		hook, match))...)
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

// DelayPackets delays the node's packets by 40 to 50 ms each way, until the returned function is called. They pass two
// tap devices and `wirefilter`, because not every kernel has netem.
func (n *Node) DelayPackets() (undo func()) {
	Logf("%s has a slow link", n.Name)
	ip("link add name detour up type bridge")
	for device, bridge := range map[string]string{"near": "detour", "far": "hub"} {
		ip("tuntap add %s mode tap", device)
		ip("link set %s master %s up", device, bridge)
	}
	socket, log := filepath.Join(n.directory, "switch"), filepath.Join(n.directory, "wire.log")
	// Both programs end when their standard input does.
	startProcess(log, nil, "sh", "-c", `sleep infinity | vde_switch --hub --tap near --sock "$0"`, socket)
	Await("vde_switch", func() bool { return exists(filepath.Join(socket, "ctl")) })
	startProcess(log, nil, "sh", "-c", `sleep infinity | wirefilter -v "$0:tap://far" -d 45+5`, socket)
	time.Sleep(300 * time.Millisecond)
	ip("link set to-%s master detour", n.namespace)
	return func() {
		ip("link set to-%s master hub", n.namespace)
		ip("link set far nomaster")
		Logf("%s has a fast link", n.Name)
	}
}
