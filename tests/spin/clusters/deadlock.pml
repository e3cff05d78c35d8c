/* The search for a cycle across nodes (src/node/client/deadlock.rs, src/node/server/graph.rs).
 *
 * Holder i has a lock on node i, and asks for that of the next holder. Each step of a search is one
 * message, which takes any time. Once, a holder gives up its wait, or a node fails over: it forgets
 * its announcement, and its waiter joins the queue of the next leader.
 *
 * Checked: a victim's cycle has existed at one instant, it has no second victim, and no cycle is
 * left in the end.
 *
 * A holder announces its wait again when the feed of that shard has ended.
 *
 * Left out: the searches after a pause or for new blockers, so none of this relies on them. A
 * deposed leader, which confirms nothing. Further locks and shared modes, which only add edges.
 */

#define N 3
#define NEXT(i) (((i) + 1) % N)
#define PREVIOUS(i) (((i) + N - 1) % N)
#define IS_CYCLE (queued[0] && queued[1] && queued[2])

/* The stamp of each holder's arrival in a queue, or 0. */
byte queued[N], clock;
bool announced[N], is_over[N];
/* Sets of cycles, as bits. A cycle is named by the sum of its stamps. */
short existed, broken;

active [N] proctype holder() {
    byte me = _pid, seen[N], at, victim, name;
    bool is_awaited;
end:
    do
    :: atomic { !queued[me] && !is_over[me] -> skip };
#ifdef ANNOUNCES_FIRST
        atomic { announced[me] = true; is_awaited = queued[PREVIOUS(me)] != 0 };
#endif
        d_step {
            clock++;
            queued[me] = clock;
            existed = existed | IS_CYCLE << queued[0] + queued[1] + queued[2]
        };
#ifdef ANNOUNCES_FIRST
        goto follow;
#else
        goto announce
#endif
#ifndef ANNOUNCES_ONCE
    :: queued[me] && !announced[me] -> goto announce
#endif
    od;
announce:
#ifndef FOLLOWS_FIRST
    announced[me] = true;
#endif
    is_awaited = queued[PREVIOUS(me)] != 0;
follow:
    /* A node shows the edge of a wait only if the blocker has announced its own. */
    do
    :: d_step {
            is_awaited && at < N;
            victim = (me + at) % N;
            seen[victim] = queued[victim];
            is_awaited = queued[victim] && (announced[NEXT(victim)] || NEXT(victim) == me);
            at++
        }
    :: atomic { !is_awaited || at == N -> at = 0; victim = 0; break }
    od;
#ifdef FOLLOWS_FIRST
    announced[me] = true;
#endif
#ifndef NOT_CONFIRMED
    do
    :: d_step { is_awaited && at < N; is_awaited = queued[at] == seen[at]; at++ }
    :: !is_awaited || at == N -> break
    od;
#endif
    atomic {
#ifdef SEARCHER_FAILS
        victim = me;
#else
        victim = (seen[1] > seen[0] -> 1 : 0);
        victim = (seen[2] > seen[victim] -> 2 : victim);
#endif
        name = seen[0] + seen[1] + seen[2];
        if
        :: is_awaited && queued[victim] == seen[victim] ->
            assert(existed >> name & 1);
            assert(!(broken >> name & 1));
            broken = broken | 1 << name;
            queued[victim] = 0;
            is_over[victim] = true
        :: else
        fi;
        seen[0] = 0; seen[1] = 0; seen[2] = 0;
        at = 0; victim = 0; name = 0; is_awaited = false
    };
    goto end
}

/* The ring is symmetric, so the fault is always on node 1. */
active proctype fault() {
    if
    :: atomic { queued[0] -> queued[0] = 0; is_over[0] = true }
    :: atomic { announced[1] = false; queued[0] = 0 }
    :: skip
    fi;
    timeout;
    assert(!IS_CYCLE)
}
