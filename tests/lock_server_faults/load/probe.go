package load

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"tenure/tests/lock_server_faults/lab"
)

// Probe measures outages. It asks for new locks at a fixed rate and does not wait for earlier replies, so a client's
// timeout does not count as an outage.
type Probe struct {
	addresses func() []string
	stop      chan struct{}

	mutex   sync.Mutex
	tags    []probedTag
	longest time.Duration
}

// probedTag is a hash tag, and so in one shard of a cluster.
type probedTag struct {
	idle     []*client
	pending  int
	asked    time.Duration // the time of the latest request
	sent     time.Duration // the time of the latest request that was granted
	answered time.Duration // the time of the latest grant
}

// Each pending request delays the next one by this much. Else an outage would end with a flood of connections.
const backoff = 2 * time.Millisecond

// StartProbe asks for a lock under each of so many hash tags, once in each interval.
func StartProbe(addresses func() []string, tags int, interval time.Duration) *Probe {
	p := &Probe{addresses: addresses, stop: make(chan struct{}), tags: make([]probedTag, tags)}
	for i := range p.tags {
		p.tags[i].answered = lab.Now()
	}
	go func() {
		ticks := time.Tick(interval / time.Duration(tags))
		for i := 0; ; i++ {
			select {
			case <-p.stop:
				return
			case <-ticks:
				go p.attempt(i % tags)
			}
		}
	}()
	return p
}

func (p *Probe) attempt(number int) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	tag := &p.tags[number]
	if lab.Now()-tag.asked < time.Duration(tag.pending)*backoff {
		return
	}
	if len(tag.idle) == 0 {
		tag.idle = append(tag.idle, newClient(p.addresses))
	}
	c := tag.idle[len(tag.idle)-1]
	tag.idle = tag.idle[:len(tag.idle)-1]
	tag.pending++
	sent := lab.Now()
	tag.asked = sent

	p.mutex.Unlock()
	name := fmt.Sprintf("{probe%d}:%d", number, sent)
	reply, _ := c.do(name, "SET", name, "probe", "NX", "PX", "30000")
	p.mutex.Lock()

	tag.pending--
	tag.idle = append(tag.idle, c)
	if reply.IsOK() {
		now := lab.Now()
		if outage := now - tag.answered; outage > time.Second {
			lab.Logf("probe %d had no service for %v", number, outage.Round(time.Millisecond))
		}
		p.longest = max(p.longest, now-tag.answered)
		tag.sent, tag.answered = max(tag.sent, sent), now
	}
}

// IsServedSince reports whether each tag had a grant that was asked for after that time.
func (p *Probe) IsServedSince(since time.Duration) bool {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return !slices.ContainsFunc(p.tags, func(tag probedTag) bool { return tag.sent < since })
}

// lastGrant is the time of the first tag's latest grant.
func (p *Probe) lastGrant() time.Duration {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.tags[0].answered
}

// Stop returns the longest time in which some tag had no grant. It includes up to one interval.
func (p *Probe) Stop() time.Duration {
	close(p.stop)
	p.mutex.Lock()
	defer p.mutex.Unlock()
	for _, tag := range p.tags {
		p.longest = max(p.longest, lab.Now()-tag.answered)
	}
	return p.longest
}
