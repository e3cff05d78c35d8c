// Package load has the clients of a fault test. They record all that they send and receive.
package load

import (
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"tenure/tests/lock_server_faults/resp"
)

const (
	dialTimeout = time.Second
	maxAttempts = 5
)

// ReplyTimeout is how long a client waits for a reply. A scenario with slow commits raises it before any client starts.
var ReplyTimeout = 3 * time.Second

// The codes of errors that this package makes up.
const (
	notSent = "NOTSENT"
	noReply = "NOREPLY"
)

// client sends commands to one of several nodes, and follows redirections. It repeats a command only if it can't have
// had an effect.
type client struct {
	addresses   func() []string
	node        string            // gets the commands without a route
	routes      map[string]string // from hash tags to nodes
	connections map[string]*resp.Conn
}

func newClient(addresses func() []string) *client {
	c := &client{addresses: addresses, routes: map[string]string{}, connections: map[string]*resp.Conn{}}
	c.move()
	return c
}

// move turns to a random node, which may be the same: a deposed or partitioned node must keep getting requests.
func (c *client) move() {
	addresses := c.addresses()
	c.node = addresses[rand.N(len(addresses))]
}

func (c *client) close() {
	for _, connection := range c.connections {
		connection.Close()
	}
}

// do sends a command about a name that starts with a hash tag. It returns the reply and the node that gave it.
func (c *client) do(name string, words ...string) (reply resp.Reply, node string) {
	tag, _, _ := strings.Cut(name, "}")
	var prefix [][]string
	for range maxAttempts {
		if node = c.routes[tag]; node == "" {
			node = c.node
		}
		reply, prefix = c.send(node, append(prefix, words)), nil
		code := reply.Code()
		if code == "" {
			break
		}
		if code == "MOVED" || code == "ASK" {
			c.routes[tag] = reply.Text[strings.LastIndexByte(reply.Text, ' ')+1:]
			if code == "ASK" {
				prefix = [][]string{{"ASKING"}}
			}
			continue
		}
		delete(c.routes, tag)
		c.move()
		if code != notSent {
			break
		}
	}
	return reply, node
}

// send returns the reply to the last command.
func (c *client) send(node string, commands [][]string) resp.Reply {
	connection := c.connections[node]
	// Without this check, each restart would add an unknown outcome for each idle connection.
	if connection == nil || !connection.IsOpen() {
		if connection != nil {
			connection.Close()
		}
		if !slices.Contains(c.addresses(), node) {
			return resp.Reply{Kind: resp.Error, Text: notSent + " not a member"}
		}
		var err error
		if connection, err = resp.Dial(node, dialTimeout); err != nil {
			return resp.Reply{Kind: resp.Error, Text: notSent + " " + err.Error()}
		}
		c.connections[node] = connection
	}
	replies, err := connection.Pipeline(ReplyTimeout, commands)
	if err != nil {
		connection.Close()
		return resp.Reply{Kind: resp.Error, Text: noReply + " " + err.Error()}
	}
	return replies[len(replies)-1]
}
