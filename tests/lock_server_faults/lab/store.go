package lab

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

const etcdPeerPort = 2380

// StartEtcd starts an etcd cluster with default settings, and waits until it serves.
func (n *Network) StartEtcd(directory string, size int) (nodes []*Node) {
	var members []string
	peerURL := func(node *Node) string { return fmt.Sprintf("http://%s:%d", node.IP, etcdPeerPort) }
	for i := range size {
		node := n.addNode(directory, fmt.Sprint("etcd", i+1))
		nodes, members = append(nodes, node), append(members, node.Name+"="+peerURL(node))
	}
	for _, node := range nodes {
		node.words = []string{
			"etcd", "--name", node.Name, "--data-dir", node.data(), "--logger", "zap", "--log-level", "error",
			"--listen-client-urls", "http://" + node.Address, "--advertise-client-urls", "http://" + node.Address,
			"--listen-peer-urls", peerURL(node), "--initial-advertise-peer-urls", peerURL(node),
			"--initial-cluster", strings.Join(members, ","),
		}
		// etcd's HTTP gateway connects to etcd itself.
		node.variables = []string{"NO_PROXY=*", "no_proxy=*"}
		node.Start()
	}
	for _, node := range nodes {
		Await(node.Name, func() bool {
			node.CheckRunning()
			_, err := node.request("GET", port, "/health", "")
			return err == nil
		})
	}
	return nodes
}

// SetEtcdFull raises or clears the alarm of an etcd that has reached its quota. It refuses to store anything meanwhile.
func (n *Node) SetEtcdFull(isFull bool) {
	var status struct {
		Header struct {
			Member string `json:"member_id"`
		}
	}
	Check(json.Unmarshal([]byte(Must(n.request("POST", port, "/v3/maintenance/status", "{}"))), &status))
	action := map[bool]string{true: "ACTIVATE", false: "DEACTIVATE"}[isFull]
	alarm := fmt.Sprintf(`{"action": %q, "memberID": %q, "alarm": "NOSPACE"}`, action, status.Header.Member)
	Must(n.request("POST", port, "/v3/maintenance/alarm", alarm))
	Logf("%s: %s", n.Name, alarm)
}

func (n *Network) startPostgres(directory string) *Node {
	node := n.addNode(directory, "postgres")
	// PostgreSQL refuses to run as root.
	asPostgres := func(words ...string) []string {
		return append([]string{"setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "env", "--chdir=/"}, words...)
	}
	Run("chown", "postgres", node.disk())
	Run(asPostgres("initdb", "-D", node.data(), "-A", "trust", "--no-sync", "--no-locale", "--encoding=UTF8")...)
	Check(os.WriteFile(filepath.Join(node.data(), "pg_hba.conf"), []byte("host all all samenet trust\n"), 0o600))
	node.words = asPostgres("postgres", "-D", node.data(), "-h", node.IP, "-p", fmt.Sprint(port), "-k", "")
	// An immediate shutdown ends the backends too, and the next start is a crash recovery.
	node.crash = syscall.SIGQUIT
	node.loadShim()
	node.Start()
	Await(node.Name, func() bool {
		node.CheckRunning()
		return exec.Command("pg_isready", "-h", node.IP, "-p", fmt.Sprint(port), "-U", "postgres").Run() == nil
	})
	return node
}
