package lab

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"tenure/tests/lock_server_faults/resp"
)

const (
	port        = 7379
	metricsPort = 9379
)

// Node is a server on a host of its own: a lock server, or a store.
type Node struct {
	*Host
	Name      string
	Address   string // HOST:PORT
	directory string // has the log and the data directory
	words     []string
	variables []string
	crash     syscall.Signal // the signal of Kill
	control   *control
	process   *process // nil after Kill or Stop
}

func (n *Network) addNode(directory, name string) *Node {
	node := &Node{Host: n.addHost(name), Name: name, directory: filepath.Join(directory, name), crash: syscall.SIGKILL}
	node.Address = fmt.Sprint(node.IP, ":", port)
	Check(os.MkdirAll(node.disk(), 0o755))
	return node
}

func (n *Node) disk() string { return filepath.Join(n.directory, "disk") }
func (n *Node) data() string { return filepath.Join(n.disk(), "data") }
func (n *Node) log() string  { return n.directory + ".log" }

// Start starts the server, and does not wait for it.
func (n *Node) Start() {
	trimJournal(n.journal())
	Logf("%s starts", n.Name)
	n.process = startProcess(n.log(), n.variables, n.command(n.words...)...)
}

// PID is the process ID of a server that was started.
func (n *Node) PID() int { return n.process.command.Process.Pid }

// IsRunning reports whether the process exists.
func (n *Node) IsRunning() bool { return n.process != nil && !n.process.hasExited() }

// CheckRunning fails if the server has exited by itself.
func (n *Node) CheckRunning() {
	if n.process != nil && n.process.hasExited() {
		lines := strings.Split(strings.TrimSpace(string(Must(os.ReadFile(n.log())))), "\n")
		Failf("%s ended with %v: %s", n.Name, n.process.command.ProcessState, lines[len(lines)-1])
	}
}

// Wait waits for the server to exit, and returns its exit code.
func (n *Node) Wait() int {
	select {
	case <-n.process.exited:
	case <-time.After(Timeout):
		Failf("waited %v for %s to exit", Timeout, n.Name)
	}
	code := n.process.command.ProcessState.ExitCode()
	n.process = nil
	return code
}

// Kill crashes the servers at the same time.
func Kill(nodes ...*Node) {
	for _, node := range nodes {
		node.CheckRunning()
		Check(syscall.Kill(node.PID(), node.crash))
	}
	for _, node := range nodes {
		node.Wait()
		Logf("%s was killed", node.Name)
	}
}

// Stop shuts the server down gracefully, and returns its exit code.
func (n *Node) Stop() int {
	n.CheckRunning()
	Logf("%s gets SIGTERM", n.Name)
	Check(syscall.Kill(n.PID(), syscall.SIGTERM))
	return n.Wait()
}

// Pause stops all processes of the host.
func (n *Node) Pause() { n.signalHost(syscall.SIGSTOP) }

// Resume ends a pause.
func (n *Node) Resume() { n.signalHost(syscall.SIGCONT) }

// Throttle lets the server run for only so many milliseconds in each 100, until the returned function is called. That is
// like a container's CPU quota, and needs no cgroup.
func (n *Node) Throttle(percent int) (undo func()) {
	Logf("%s runs %d %% of the time", n.Name, percent)
	process, stop := n.process.command.Process, make(chan struct{})
	go func() {
		for {
			// CheckRunning reports a server that has exited.
			_ = process.Signal(syscall.SIGSTOP)
			time.Sleep(time.Duration(100-percent) * time.Millisecond)
			_ = process.Signal(syscall.SIGCONT)
			select {
			case <-stop:
				return
			case <-time.After(time.Duration(percent) * time.Millisecond):
			}
		}
	}()
	return func() { stop <- struct{}{} }
}

func (n *Node) signalHost(signal syscall.Signal) {
	for _, pid := range strings.Fields(Run("ip", "netns", "pids", n.namespace)) {
		_ = syscall.Kill(Must(strconv.Atoi(pid)), signal) // A backend of PostgreSQL may have exited since.
	}
	Logf("%s is %v", n.Name, signal)
}

// Ask sends one command. No reply counts as an error reply.
func (n *Node) Ask(timeout time.Duration, words ...string) resp.Reply {
	reply, err := resp.Once(n.Address, timeout, words...)
	if err != nil {
		return resp.Reply{Kind: resp.Error, Text: "NOREPLY " + err.Error()}
	}
	return reply
}

// Grants reports whether a new client of the lock server gets a lock.
func (n *Node) Grants() bool {
	return n.Ask(8*time.Second, "SET", fmt.Sprint("settle:", rand.Uint64()), "x", "NX", "PX", "1000").IsOK()
}

// IsReady reports whether the lock server's /readyz says 200.
func (n *Node) IsReady() bool {
	_, err := n.request("GET", metricsPort, "/readyz", "")
	return err == nil
}

// field finds the rest of the line that starts with the prefix.
func field(text, prefix string) string {
	for line := range strings.Lines(text) {
		if rest, found := strings.CutPrefix(line, prefix); found {
			return strings.TrimSpace(rest)
		}
	}
	return ""
}

// request sends an HTTP request to a port of the host, and returns the body of a successful response.
func (h *Host) request(method string, port int, path, body string) (string, error) {
	request := Must(http.NewRequest(method, fmt.Sprintf("http://%s:%d%s", h.IP, port, path), strings.NewReader(body)))
	// The default transport would use the proxy of the environment.
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %s: %s", request.URL, response.Status, text)
	}
	return string(text), err
}

// Compactions is the number of compactions since the lock server started.
func (n *Node) Compactions() int {
	const name = "tenure_compactions_total"
	count, err := strconv.Atoi(field(Must(n.request("GET", metricsPort, "/metrics", "")), name+" "))
	if err != nil {
		Failf("%s has no metric %s", n.Name, name)
	}
	return count
}
