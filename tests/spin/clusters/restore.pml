/* A node of a group that comes back from an old copy (src/raft/rejoin.rs): three nodes, up to TERMS terms and
 * ENTRIES entries. Node 0 is backed up once, and restored once.
 *
 * What is checked:
 *  - No two nodes lead in one term.
 *  - No two different entries commit at one index.
 *
 * What stands for what:
 *  - A log: the terms of its entries. A leader sends its whole log, and a follower drops only entries that conflict.
 *  - An election: a candidate asks one other node, which is a majority. It may count that vote at any later time.
 *  - A deposed leader: it goes on until it meets a higher term.
 *  - The doubt: it begins with the restore. How a node finds out is in history.rs, and is left out.
 *  - The answers of the other nodes: each is taken at its own time.
 *
 * Ghosts: `leader_of`, `committed`.
 */
#ifndef TERMS
#define TERMS 2
#endif
#ifndef ENTRIES
#define ENTRIES 2
#endif
#define NOBODY 3

typedef Disk { byte term; byte vote = NOBODY; bit is_decided; byte length; byte log[ENTRIES + 1] }   /* the log from 1 on */
#define END(n) (disk[n].log[disk[n].length] * (ENTRIES + 1) + disk[n].length)
#define COPY(to, from) to.term = from.term; to.vote = from.vote; to.is_decided = from.is_decided; to.length = from.length; \
    for (i : 1 .. ENTRIES) { to.log[i] = from.log[i] }; i = 0

Disk disk[3], backup;
mtype = { Following, Standing, Chosen, Leading, Original, Saved, Asking, Floored, Sure };
mtype role[3] = Following, stage = Original;
bit has_answered[3];
byte floor_term, floor_end;
byte leader_of[TERMS + 1] = NOBODY, committed[ENTRIES + 1];
byte i;

#ifdef ANY_LEADER
#define FLOOR_FOLLOWS(t) true
#else
#define FLOOR_FOLLOWS(t) (t >= floor_term)
#endif
#if defined(ANY_TERM)
#define FLOOR_VOTES(t, end) (end >= floor_end)
#elif defined(ANY_LOG)
#define FLOOR_VOTES(t, end) (t > floor_term)
#else
#define FLOOR_VOTES(t, end) (t > floor_term && end >= floor_end)
#endif
#ifdef EARLY_FOLLOW
#define ASKING_FOLLOWS true
#else
#define ASKING_FOLLOWS false
#endif
#define FOLLOWS(n, t) (n != 0 || (stage != Asking || ASKING_FOLLOWS) && (stage != Floored || FLOOR_FOLLOWS(t)))
#define VOTES(n, t, end) (n != 0 || stage != Asking && (stage != Floored || FLOOR_VOTES(t, end)))

inline ask(me, other) {
    d_step {
        role[me] == Standing && VOTES(me, disk[me].term, END(me)) && VOTES(other, disk[me].term, END(me)) &&
            disk[other].term < disk[me].term && END(me) >= END(other) ->
        disk[other].term = disk[me].term; disk[other].vote = me; disk[other].is_decided = false;
        role[other] = Following; role[me] = Chosen
    }
}

inline replicate(me, other) {
    d_step {
        role[me] == Leading && disk[other].term <= disk[me].term && FOLLOWS(other, disk[me].term) ->
        disk[other].term = disk[me].term; disk[other].vote = me; disk[other].is_decided = true; role[other] = Following;
        for (i : 1 .. ENTRIES) { disk[other].log[i] = disk[me].log[i] };
        disk[other].length = disk[me].length;
        for (i : 1 .. disk[me].length) {
            assert(committed[i] == 0 || committed[i] == disk[me].log[i]);
            committed[i] = disk[me].log[i]
        };
        i = 0
    }
}

inline answer(node) {
    d_step {
        stage == Asking && !has_answered[node] ->
        has_answered[node] = true;
        floor_term = (disk[node].term > floor_term -> disk[node].term : floor_term);
        floor_end = (END(node) > floor_end -> END(node) : floor_end);
#ifdef ONE_ANSWER
        stage = Floored
#else
        stage = (has_answered[1] && has_answered[2] -> Floored : Asking)
#endif
    }
}

active [3] proctype node() {
end:
    do
    :: d_step {
        disk[_pid].term < TERMS && role[_pid] != Leading ->
        disk[_pid].term++; disk[_pid].vote = _pid; disk[_pid].is_decided = false; role[_pid] = Standing
    }
    :: ask(_pid, (_pid + 1) % 3)
    :: ask(_pid, (_pid + 2) % 3)
    /* A leader begins with an entry of its term, so all its entries commit with a majority. */
    :: d_step {
        role[_pid] == Chosen && disk[_pid].length < ENTRIES ->
        assert(leader_of[disk[_pid].term] == NOBODY || leader_of[disk[_pid].term] == _pid);
        leader_of[disk[_pid].term] = _pid; role[_pid] = Leading; disk[_pid].is_decided = true;
        disk[_pid].length++; disk[_pid].log[disk[_pid].length] = disk[_pid].term
    }
    :: d_step {
        role[_pid] == Leading && disk[_pid].length < ENTRIES ->
        disk[_pid].length++; disk[_pid].log[disk[_pid].length] = disk[_pid].term
    }
    :: replicate(_pid, (_pid + 1) % 3)
    :: replicate(_pid, (_pid + 2) % 3)
    od
}

active proctype operator() {
end:
    do
    :: d_step { stage == Original -> COPY(backup, disk[0]); stage = Saved }
    :: d_step { stage == Saved -> COPY(disk[0], backup); role[0] = Following; stage = Asking }
    :: answer(1)
    :: answer(2)
    :: d_step {
#ifdef EARLY_END
        stage == Floored && END(0) >= floor_end ->
#else
        stage == Floored && END(0) >= floor_end && 2 * disk[0].term + disk[0].is_decided > 2 * floor_term ->
#endif
        stage = Sure
    }
    od
}
