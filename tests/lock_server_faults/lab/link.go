package lab

import (
	"fmt"
	"net"
	"os"
	"strings"
	"syscall"
	"time"
	"unsafe"
)

// Delay adds to the round trips between each two of these nodes. Clients still reach them at once.
func (n *Network) Delay(roundTrip time.Duration, nodes ...*Node) {
	for i, node := range nodes {
		for _, other := range nodes[:i] {
			n.delayLink(roundTrip, node.Host, other.Host)
		}
	}
}

// DelayAllOf adds to the round trips between a node and all others, the clients included.
func (n *Network) DelayAllOf(roundTrip time.Duration, node *Node) {
	for _, host := range append([]*Host{{IP: ClientIP}}, n.hosts...) {
		if host != node.Host {
			n.delayLink(roundTrip, node.Host, host)
		}
	}
}

// delayLink routes the packets between two hosts through this process, because not every kernel has netem.
func (n *Network) delayLink(roundTrip time.Duration, a, b *Host) {
	Logf("round trips between %s and %s take %v", a.IP, b.IP, roundTrip)
	atA, atB := a.openTunnel(b), b.openTunnel(a)
	n.tunnels = append(n.tunnels, atA, atB)
	go carry(atA, atB, roundTrip/2)
	go carry(atB, atA, roundTrip/2)
}

// EndDelays makes all links fast again. The packets that are under way are lost.
func (n *Network) EndDelays() {
	for _, tunnel := range n.tunnels {
		Check(tunnel.Close())
	}
	n.tunnels = nil
	Logf("no link is delayed")
}

// openTunnel makes a tun device that gets this host's packets for the other. The device and its route end with the file.
func (h *Host) openTunnel(to *Host) *os.File {
	name := fmt.Sprintf("tun%d-%d", net.ParseIP(h.IP).To4()[3], net.ParseIP(to.IP).To4()[3])
	request := struct { // struct ifreq
		name  [syscall.IFNAMSIZ]byte
		flags uint16
		_     [22]byte
	}{flags: syscall.IFF_TUN | syscall.IFF_NO_PI}
	copy(request.name[:], name)
	fd := Must(syscall.Open("/dev/net/tun", syscall.O_RDWR|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0))
	if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, uintptr(fd), syscall.TUNSETIFF, uintptr(unsafe.Pointer(&request))); errno != 0 {
		Failf("%s: %v", name, errno)
	}
	if h.namespace != "" {
		ip("link set %s netns %s", name, h.namespace)
	}
	Run(h.command("ip", "link", "set", name, "txqueuelen", "10000", "up")...)
	Run(h.command("ip", "route", "add", to.IP, "dev", name, "src", h.IP)...)
	return os.NewFile(uintptr(fd), name)
}

// carry passes packets on in their order, until the source is closed.
func carry(from, to *os.File, delay time.Duration) {
	type packet struct {
		bytes []byte
		due   time.Time
	}
	queue := make(chan packet, 10_000)
	defer close(queue)
	go func() {
		for p := range queue {
			time.Sleep(time.Until(p.due))
			_, _ = to.Write(p.bytes) // A link may lose packets.
		}
	}()
	for {
		const mtu = 1500
		bytes := make([]byte, mtu)
		length, err := from.Read(bytes)
		if err != nil {
			return
		}
		queue <- packet{bytes[:length], time.Now().Add(delay)}
	}
}

// LimitBandwidth limits the traffic towards the host, until the returned function is called.
func (h *Host) LimitBandwidth(kilobitsPerSecond int) (undo func()) {
	Logf("%s receives %d kbit/s", h.namespace, kilobitsPerSecond)
	Run(strings.Fields(fmt.Sprintf("tc qdisc add dev to-%s root tbf rate %dkbit burst 8k latency 200ms", h.namespace, kilobitsPerSecond))...)
	return func() { Run("tc", "qdisc", "del", "dev", "to-"+h.namespace, "root") }
}
