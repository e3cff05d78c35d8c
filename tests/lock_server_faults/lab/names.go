package lab

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// UseNames has the nodes of a planned group know each other by host names. The sandbox gets a hosts file of its own, and a
// name server that never answers.
func (d *Deployment) UseNames() {
	d.nameServer = Must(net.ListenPacket("udp", ClientIP+":53"))
	for name, text := range map[string]string{"hosts": "", "resolv.conf": "nameserver " + ClientIP, "nsswitch.conf": "hosts: files dns"} {
		path := filepath.Join(d.directory, name)
		Check(os.WriteFile(path, []byte(text+"\n"), 0o644))
		Check(syscall.Mount(path, "/etc/"+name, "", syscall.MS_BIND, ""))
	}
	var peers []string
	for _, node := range d.Nodes {
		peers = append(peers, fmt.Sprint(node.hostName(), ":", port))
	}
	d.peers = strings.Join(peers, ",")
	d.ResolveNames(true)
}

func (n *Node) hostName() string { return n.Name + ".test" }

// ResolveNames decides whether the names of UseNames resolve. If not, a look-up times out.
func (d *Deployment) ResolveNames(resolves bool) {
	var text []byte
	if resolves {
		for _, node := range d.Nodes {
			text = fmt.Appendln(text, node.IP, node.hostName())
		}
	}
	Check(os.WriteFile(filepath.Join(d.directory, "hosts"), text, 0o644))
	Logf("names resolve: %v", resolves)
}
