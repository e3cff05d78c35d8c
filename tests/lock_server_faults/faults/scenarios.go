package main

import (
	"slices"
	"strings"
	"time"

	"tenure/tests/lock_server_faults/lab"
)

// fault is a way to break a deployment. Where it picks the leader, it picks any node of a sharded cluster.
type fault struct {
	name   string
	inject func(*run)
	modes  string
}

var faults = []fault{
	{"calm", calm, "server group cluster"},
	{"kill", killLeader, "server group cluster postgres"},
	{"kill-follower", killFollower, "group"},
	{"kill-two", killTwo, "group5 cluster"},
	{"kill-all", killAll, "group cluster postgres"},
	{"restart", restart, "server group cluster postgres"},
	{"pause", pauseLeader, "server group cluster"},
	{"pause-follower", pauseFollower, "group"},
	{"clock", stepClocks, "server group cluster"},
	{"endless-script", endlessScript, "group"},
	{"expiry", expiry, "server group cluster"},

	{"partition", partitionLeader, "group group5 cluster postgres"},
	{"partition-follower", partitionFollower, "group"},
	{"partition-partial", partitionPartially, "group"},
	{"partition-all-but-one", partitionAllButOne, "group5"},
	{"partition-clients", partitionClients, "server group cluster"},
	{"partition-kill", partitionAndKill, "group cluster"},
	{"one-way", oneWay, "group cluster"},
	{"one-way-connections", oneWayConnections, "group"},
	{"unreachable-leader", unreachableLeader, "group"},
	{"dns-down", dnsDown, "group"},
	{"packet-loss", packetLoss, "server group cluster"},
	{"delay", delay, "group cluster"},
	{"round-trips-120ms", longLinks(120 * time.Millisecond), "group"},
	{"round-trips-300ms", longLinks(300 * time.Millisecond), "group"},
	{"thin-link", thinLink, "group"},
	{"thin-link-snapshot", thinLinkSnapshot, "group"},

	{"at-most-once", atMostOnce, "group"},
	{"depositions", depositions, "group"},
	{"resets", resets, "group"},
	{"steady-resets", steadyResets, "group"},
	{"crowded-hand-over", crowdedHandOver, "group"},
	{"isolated-subscriber", isolatedSubscriber, "group"},

	{"slow-disk", slowDisk, "server group postgres"},
	{"syncs-350ms", slowSyncs(350 * time.Millisecond), "group"},
	{"syncs-1s", slowSyncs(time.Second), "group"},
	{"full-disk", fullDisk, "server group"},
	{"power-loss", powerLoss, "server group group5"},
	{"compaction", compaction, "server group"},

	{"membership", membership, "group"},
	{"membership-partition", membershipUnderPartition, "group"},
	{"membership-full-disk", removeBesideFullDisk, "group"},
	{"wiped-disk", wipedDisk, "group"},
	{"scale", scale, "cluster"},

	{"store-pause", storePause, "cluster postgres"},
	{"store-restart", storeRestart, "cluster postgres"},
	{"store-partition", storePartition, "cluster"},
	{"store-full", storeFull, "cluster"},

	{"failover", redisFailover, "redis"},
}

// beforeStart are the faults that have steps before the nodes start. They call Launch and begin themselves.
var beforeStart = []string{"dns-down", "round-trips-120ms", "round-trips-300ms", "syncs-350ms", "syncs-1s"}

// quick is a short selection, with the longest first.
var quick = []string{
	"group/at-most-once", "cluster/partition-kill", "cluster/pause", "cluster/store-restart", "group/membership",
	"group/power-loss", "group/unreachable-leader", "group/round-trips-300ms", "group/partition", "group/kill",
	"group/pause", "group/restart", "server/full-disk", "server/power-loss", "server/clock", "server/kill",
	"redis/failover",
}

// early are the scenarios that must expose a server that replies before its commit.
var early = []string{"cluster/partition-kill", "group/power-loss", "server/power-loss"}

// scenario is a fault in one mode.
type scenario struct {
	fault
	mode      lab.Mode
	kills     int  // of a batch of `run.sh kills`
	isControl bool // the checks must find two holders
}

func (s scenario) String() string { return string(s.mode) + "/" + s.name }

func (s scenario) disk() lab.Disk {
	switch {
	case s.mode == lab.Redis:
		return lab.PlainDisk
	case strings.HasSuffix(s.name, "full-disk"):
		return lab.SmallDisk
	}
	return lab.VolatileDisk
}

func allScenarios() (all []scenario) {
	for _, f := range faults {
		for _, mode := range strings.Fields(f.modes) {
			all = append(all, scenario{fault: f, mode: lab.Mode(mode), isControl: lab.Mode(mode) == lab.Redis})
		}
	}
	return all
}

// choose returns the scenarios named as MODE/FAULT, and those with one of the named modes and one of the named faults.
// Naming only modes or only faults leaves the other open.
func choose(words []string) (chosen []scenario) {
	all := allScenarios()
	var modes, names []string
	for _, word := range words {
		switch i := slices.IndexFunc(all, func(s scenario) bool { return s.String() == word }); {
		case i >= 0:
			chosen = append(chosen, all[i])
		case slices.ContainsFunc(all, func(s scenario) bool { return string(s.mode) == word }):
			modes = append(modes, word)
		case slices.ContainsFunc(all, func(s scenario) bool { return s.name == word }):
			names = append(names, word)
		default:
			lab.Failf("there is no mode or fault %q: see `run.sh list`", word)
		}
	}
	if len(chosen) > 0 && modes == nil && names == nil {
		return chosen
	}
	for _, s := range all {
		if (modes == nil || slices.Contains(modes, string(s.mode))) && (names == nil || slices.Contains(names, s.name)) {
			chosen = append(chosen, s)
		}
	}
	if chosen == nil {
		lab.Failf("no scenario matches %v: see `run.sh list`", words)
	}
	return chosen
}
