package lab

import (
	"math/rand/v2"
	"strings"
	"time"

	"tenure/tests/lock_server_faults/resp"
)

func (n *Node) status() string { return n.Ask(time.Second, "TENURE.GROUP", "STATUS").Text }

// Role is the node's role in its group; empty if it does not answer.
func (n *Node) Role() string { return field(n.status(), "role:") }

// Term is the node's Raft term.
func (n *Node) Term() string {
	term := field(n.Ask(Timeout, "TENURE.GROUP", "STATUS").Text, "term:")
	if term == "" {
		Failf("%s tells no term", n.Name)
	}
	return term
}

// isVoterOf reports whether the node is the leader or a follower, in a group with that many voters.
func (n *Node) isVoterOf(voters int) bool {
	status := n.status()
	role := field(status, "role:")
	return (role == "leader" || role == "follower") && strings.Count(status, "voter=1") == voters
}

// Leader waits for a group to have exactly one leader. In the other modes every node leads, and it picks one at random.
func (d *Deployment) Leader() *Node {
	if !d.Mode.IsGroup() {
		return d.Nodes[rand.N(len(d.Nodes))]
	}
	var leaders []*Node
	d.Await("a leader", func() bool {
		leaders = nil
		for _, node := range d.Nodes {
			if node.Role() == "leader" {
				leaders = append(leaders, node)
			}
		}
		return len(leaders) == 1
	})
	Logf("%s leads", leaders[0].Name)
	return leaders[0]
}

// Follower picks a member that is not the leader.
func (d *Deployment) Follower() *Node {
	followers := d.Except(d.Leader())
	return followers[rand.N(len(followers))]
}

// TryChange sends `TENURE.GROUP` with these words once.
func (n *Node) TryChange(timeout time.Duration, words ...string) resp.Reply {
	reply := n.Ask(timeout, append([]string{"TENURE.GROUP"}, words...)...)
	Logf("%s: TENURE.GROUP %v: %v", n.Name, words, reply)
	return reply
}

// Change repeats a change of membership until it is done.
func (d *Deployment) Change(through *Node, words ...string) {
	attempts := 0
	d.Await("TENURE.GROUP "+words[0], func() bool {
		reply := through.TryChange(Timeout/3, words...)
		attempts++
		// An earlier attempt may have removed the node and lost its reply.
		return reply.IsOK() || attempts > 1 && strings.HasPrefix(reply.Text, "ERR no member has the address")
	})
}
