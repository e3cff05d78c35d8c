package main

import (
	"math/rand/v2"
	"os"
	"time"

	"tenure/tests/lock_server_faults/lab"
	"tenure/tests/lock_server_faults/load"
	"tenure/tests/lock_server_faults/resp"
)

// atMostOnce kills, pauses and partitions the leader, each twice.
func atMostOnce(r *run) {
	kill := func(leader *lab.Node) {
		lab.Kill(leader)
		r.serve(0)
	}
	pause := func(leader *lab.Node) {
		leader.Pause()
		r.serve(0)
		leader.Resume()
	}
	partition := func(leader *lab.Node) {
		r.isolate(leader)
		r.serve(0)
		r.Heal()
	}
	r.withLedgers(kill, pause, partition, kill, pause, partition)
}

// depositions pauses and partitions leaders until another node leads. The clients of all nodes stay connected.
func depositions(r *run) {
	r.delaySyncs(10 * time.Millisecond)
	var ledgers []*load.Ledger
	for _, node := range r.Nodes {
		ledgers = append(ledgers, load.StartLedger(node))
	}
	for round := range 6 {
		began := lab.Now()
		for _, ledger := range ledgers {
			r.Await("all clients to be served", func() bool { return ledger.IsServedSince(began) })
		}
		leader := r.Leader()
		others := r.Except(leader)
		end := r.Heal
		if round%2 == 0 {
			leader.Pause()
			end = leader.Resume
		} else {
			r.isolate(leader)
		}
		r.Await("an election", func() bool { return others[0].Role() == "leader" || others[1].Role() == "leader" })
		end()
		r.restore()
	}
	for _, ledger := range ledgers {
		commands, refusals := ledger.Close()
		r.note("%d commands, %d refused", commands, refusals)
	}
	r.delaySyncs(0)
}

// resets breaks the connections between a follower and a leader that stays.
func resets(r *run) {
	// The loss of packets before the reset leaves requests, replies or nothing under way.
	reset := func(lose func(leader, follower *lab.Node)) func(*lab.Node) {
		return func(leader *lab.Node) {
			for _, follower := range r.Except(leader) {
				lose(leader, follower)
				time.Sleep(rand.N(100 * time.Millisecond))
				follower.ResetConnections(leader)
				r.Heal()
				r.serve(300 * time.Millisecond)
			}
		}
	}
	plain := reset(func(_, _ *lab.Node) {})
	requests := reset(func(leader, follower *lab.Node) { leader.DropFrom(follower) })
	replies := reset(func(leader, follower *lab.Node) { follower.DropFrom(leader) })
	r.withLedgers(plain, requests, replies, plain, requests, replies)
}

// steadyResets breaks a follower's connections with the leader again and again, for longer than a command waits for a leader.
// The follower's subscriber is counted all the time, and its waiter waits on.
func steadyResets(r *run) {
	leader, follower := r.Leader(), r.Follower()
	dial := func() *resp.Conn { return lab.Must(resp.Dial(follower.Address, lab.Timeout)) }
	subscriber, waiter := dial(), dial()
	defer subscriber.Close()
	defer waiter.Close()
	lab.Must(subscriber.Do(lab.Timeout, "SUBSCRIBE", "owner"))
	if reply, err := waiter.Do(100*time.Millisecond, "BLPOP", "steady", "0"); !os.IsTimeout(err) {
		lab.Failf("BLPOP does not wait: %v, %v", reply, err)
	}
	for end := lab.Now() + 8*time.Second; lab.Now() < end; time.Sleep(250 * time.Millisecond) {
		r.Await("a connection", func() bool { return follower.Connections(leader) > 0 })
		// New connections fail too, for a moment.
		follower.RefuseConnectionsFrom(leader)
		follower.ResetConnections(leader)
		count := make(chan resp.Reply)
		go func() { count <- leader.Ask(lab.Timeout, "PUBSUB", "NUMSUB", "owner") }()
		time.Sleep(50 * time.Millisecond)
		r.Heal()
		if reply := <-count; len(reply.Items) != 2 || reply.Items[1].Integer != 1 {
			lab.Failf("a subscriber of %s is not counted: %v", follower.Name, reply)
		}
	}
	r.serve(0)
	lab.Must(resp.Once(leader.Address, lab.Timeout, "RPUSH", "steady", "item"))
	if reply, err := waiter.Receive(lab.Timeout); len(reply.Items) != 2 {
		lab.Failf("a waiter of %s got %v: %v", follower.Name, reply, err)
	}
}

// withLedgers injects faults into the leader, in turn, while each follower has the clients of a ledger. They stay connected
// until their own node is to have the next fault.
func (r *run) withLedgers(faults ...func(leader *lab.Node)) {
	// Slow syncs make sure that commands are under way at each fault.
	r.delaySyncs(10 * time.Millisecond)
	ledgers := map[*lab.Node]*load.Ledger{}
	var commands, refusals int
	closeAt := func(node *lab.Node) {
		if ledger := ledgers[node]; ledger != nil {
			sent, refused := ledger.Close()
			commands, refusals = commands+sent, refusals+refused
			delete(ledgers, node)
		}
	}
	serve := func() {
		began := lab.Now()
		for node, ledger := range ledgers {
			r.Await("all clients of "+node.Name+" to be served", func() bool { return ledger.IsServedSince(began) })
		}
	}
	for _, inject := range faults {
		leader := r.Leader()
		closeAt(leader)
		for _, follower := range r.Except(leader) {
			if ledgers[follower] == nil {
				ledgers[follower] = load.StartLedger(follower)
			}
		}
		serve()
		inject(leader)
		serve()
		r.restore()
	}
	for _, node := range r.Nodes {
		closeAt(node)
	}
	r.delaySyncs(0)
	r.note("%d commands of followers' clients, %d refused", commands, refusals)
}

// crowdedHandOver stops a leader whose distant followers have many clients. They must notice nothing but a pause.
func crowdedHandOver(r *run) {
	const clientsEach, spareConnections = 300, 8
	r.Delay(50*time.Millisecond, r.Nodes...)
	r.serve(time.Second)
	leader := r.Leader()
	followers := r.Except(leader)
	before := leader.Connections(followers...)
	var writers []load.Writer
	for i := range clientsEach * len(followers) {
		writers = append(writers, load.NewWriter(followers[i%len(followers)].Address))
	}
	crowd := load.StartCrowd(writers)
	after := leader.Connections(followers...)
	if after > before+spareConnections {
		r.complain("%d more clients took %d more connections between nodes", len(writers), after-before)
	}
	r.stop(leader)
	longest, failures := crowd.Stop()
	r.note("longest pause %.2f s; the leader had %d connections with followers", longest.Seconds(), after)
	if len(failures) > 0 {
		r.complain("clients of followers had %d errors, such as: %v", len(failures), failures[0])
	}
	r.EndDelays()
}

// isolatedSubscriber has a follower and then the leader miss messages. Their subscribers must learn that, and only they.
func isolatedSubscriber(r *run) {
	const limit = 12 * time.Second
	for _, pick := range []func() *lab.Node{r.Follower, r.Leader} {
		victim := pick()
		subscribers := map[*lab.Node]*resp.Conn{}
		for _, node := range r.Nodes {
			subscribers[node] = lab.Must(resp.Dial(node.Address, lab.Timeout))
			defer subscribers[node].Close()
			lab.Must(subscribers[node].Do(lab.Timeout, "SUBSCRIBE", victim.Name))
		}
		r.isolate(victim)
		began := lab.Now()
		var err error
		for err == nil {
			_, err = subscribers[victim].Receive(began + limit - lab.Now())
		}
		if os.IsTimeout(err) {
			lab.Failf("a subscriber of %s is still connected after %v of isolation", victim.Name, limit)
		}
		r.note("disconnected after %.1f s", (lab.Now() - began).Seconds())
		others := r.Except(victim)
		r.Await("a message", func() bool { return others[0].Ask(lab.Timeout, "PUBLISH", victim.Name, "news").Kind == resp.Integer })
		for _, node := range others {
			if message, err := subscribers[node].Receive(lab.Timeout); len(message.Items) != 3 || message.Items[2].Text != "news" {
				lab.Failf("a subscriber of %s, which is not isolated, got %v: %v", node.Name, message, err)
			}
		}
		r.heal()
	}
}
