/* A shard that moves between the members of a cluster (src/node/cluster/): N members, one key, up to EPOCHS epochs and
 * ENTRIES entries of the log.
 *
 * What is checked, whenever a node begins to serve the shard:
 *  - No other node serves it within its term.
 *  - Its epoch is above all at which the shard has been served.
 *  - It has the lease on which a holder still counts, and so grants the key to no second holder.
 *
 * What stands for what:
 *  - A pause: a member whose steps aren't taken. It goes on later with what it had read. A crash is a pause for ever.
 *  - An append: it stays on its way, and arrives at any later time or never. Its member never learns the outcome. A
 *    member has one append on its way; a new one replaces it.
 *  - Time: a member's term lapses at any moment. Its session may end after that; until then, a keep-alive may bring the term
 *    back. A member does not join again: with a new session it is another member.
 *  - A lease: it outlasts any term. Its holder counts on it until the end of the term in which a node last confirmed it. A
 *    member can wait for that end, as it does by waiting a whole term. After an import, the importer's term is the bound,
 *    since that was renewed after the export.
 *  - An export: it may be lost at any time.
 *
 * Ghosts: `is_promised`, a holder counts on the lease; `promiser`, whose term bounds that; `highest`.
 */
#ifndef N
#define N 2
#endif
#ifndef EPOCHS
#define EPOCHS 4
#endif
#ifndef ENTRIES
#define ENTRIES 7
#endif

mtype = { Served, Opening, Changing, Offered, Departing, Arriving, Closed, Open, Frozen, Staying, Counted, Empty, Locked };

/* The shard in the map, after the entry `index`. `parcel`: the export has the lease. */
typedef Record { byte index; byte owner; byte epoch; mtype phase; byte target; bit parcel }

#define SET(to, i, o, e, p, t, l) to.index = i; to.owner = o; to.epoch = e; to.phase = p; to.target = t; to.parcel = l
#define COPY(to, from) SET(to, from.index, from.owner, from.epoch, from.phase, from.target, from.parcel)

/* The store. */
Record log;
Record sent[N];              /* each member's append that is on its way; index 0 for none */
bit has_session[N] = 1;

/* The nodes. */
bit has_term[N] = 1;
mtype state[N] = Closed;
byte epoch[N];
bit has_lease[N];

bit is_promised;
byte promiser;
byte highest = 1;

#define SERVES(member) (state[member] == Open && has_term[member])
#define IS_MINE(wanted) (leaving == Staying && seen.owner == me && seen.phase == wanted)
#define HAS_IT (state[me] != Closed && epoch[me] == seen.epoch)
#define APPEND(o, epochs, p, t, l) SET(sent[me], seen.index + 1, o, seen.epoch + epochs, p, t, l)

#ifdef NO_WAIT               /* mutation: a shard whose export is not imported opens at once */
#define IS_OVER true
#else
#define IS_OVER (!is_promised)
#endif

#ifdef RENEW_ENDED           /* mutation: a term comes back although its session has ended */
#define MAY_RENEW true
#else
#define MAY_RENEW has_session[me]
#endif

inline serve(at) {
    if
    :: has_term[me] ->
        for (other : 0 .. N - 1) { assert(other == me || !SERVES(other)) }
        other = 0;
        assert(at > highest);
        assert(!is_promised || has_lease[me]);
        highest = at
    :: else
    fi;
    state[me] = Open;
    epoch[me] = at
}

proctype member(byte me) {
    Record seen;
    byte other;
    bit owner_is_gone, target_is_gone;
    mtype leaving = Staying;
end:
    do
    :: d_step {              /* a read */
        COPY(seen, log);
        owner_is_gone = !has_session[log.owner];
        target_is_gone = (log.phase == Offered || log.phase == Departing) && !has_session[log.target]
    }
    :: d_step { SERVES(me) -> has_lease[me] = 1; is_promised = 1; promiser = me }  /* a grant, or a confirmation */

    /* The node follows the map (member/local_shards.rs). */
    :: d_step {
        state[me] == Frozen && !(seen.owner == me && (seen.epoch == epoch[me] || seen.phase == Changing)) ->
        state[me] = Closed; has_lease[me] = 0
    }
    :: d_step { IS_MINE(Opening) && state[me] == Closed && has_term[me] -> serve(seen.epoch) }
    :: d_step { IS_MINE(Changing) && state[me] == Frozen && !HAS_IT && has_term[me] -> serve(seen.epoch) }
    :: d_step { IS_MINE(Departing) && state[me] == Open -> state[me] = Frozen }
    :: d_step {
        IS_MINE(Arriving) && state[me] == Closed && has_term[me] ->
        has_lease[me] = seen.parcel; promiser = me; serve(seen.epoch)
    }
    :: d_step { IS_MINE(Arriving) && state[me] == Closed && IS_OVER && has_term[me] -> serve(seen.epoch) }

    /* Its entries (map.rs). */
    :: d_step {
        (IS_MINE(Opening) || IS_MINE(Changing) || IS_MINE(Arriving)) && HAS_IT -> APPEND(me, 0, Served, 0, 0)
    }
    :: d_step {
        seen.phase == Served && seen.owner != me && seen.epoch + 2 <= EPOCHS -> APPEND(seen.owner, 0, Offered, me, 0)
    }
    :: d_step { seen.phase == Offered && seen.target == me -> APPEND(seen.owner, 0, Departing, me, 0) }
    :: d_step { seen.phase == Offered && target_is_gone -> APPEND(seen.owner, 0, Served, 0, 0) }
    :: d_step { IS_MINE(Departing) && state[me] == Frozen -> APPEND(seen.target, 1, Arriving, 0, has_lease[me]) }
    :: d_step {              /* the move is called off */
        IS_MINE(Departing) && state[me] == Frozen -> APPEND(me, 2, Changing, 0, 0);
#ifdef EARLY_THAW            /* mutation: the owner thaws before it has read its entry */
        serve(seen.epoch + 2)
#endif
    }
    :: d_step {              /* a take-over */
        owner_is_gone && seen.owner != me && seen.epoch < EPOCHS && (seen.phase != Arriving || IS_OVER) ->
        APPEND(me, 1, Opening, 0, 0)
    }

    /* The last member leaves (`Worker::end_session`): it freezes, looks for a lock, and closes its session. */
    :: d_step { state[me] != Closed && leaving == Staying && !has_lease[me] -> leaving = Counted }
    :: d_step {
        leaving == Counted ->
#ifndef NO_FREEZE            /* mutation: the shard grants while it is read */
        if :: state[me] == Open -> state[me] = Frozen :: else fi;
#endif
#ifdef ONLY_COUNTS           /* mutation: the count before the freeze decides */
        leaving = Empty
#else
        leaving = (has_lease[me] -> Locked : Empty)
#endif
    }
    :: d_step { leaving == Empty && has_session[me] -> state[me] = Closed; has_session[me] = 0 }

    /* The store and the clocks. */
    :: d_step {
        sent[me].index > 0 ->
        if
#ifdef NO_COMPARE            /* mutation: an append that is late takes effect */
        :: log.index < ENTRIES -> sent[me].index = log.index + 1; COPY(log, sent[me])
#else
        :: log.index < ENTRIES && sent[me].index == log.index + 1 -> COPY(log, sent[me])
#endif
        :: else
        fi;
        SET(sent[me], 0, 0, 0, 0, 0, 0)
    }
    :: d_step { has_term[me] -> has_term[me] = 0; is_promised = is_promised && promiser != me }
    :: d_step { !has_term[me] -> has_session[me] = 0 }
    :: d_step {              /* a late keep-alive */
        !has_term[me] && MAY_RENEW -> has_term[me] = 1;
        for (other : 0 .. N - 1) { assert(other == me || !SERVES(me) || !SERVES(other)) }
        other = 0;
        assert(!SERVES(me) || epoch[me] == highest)
    }
    :: d_step { is_promised && promiser == me -> is_promised = 0 }
    od
}

init {
    atomic {
        SET(log, 1, 0, 1, Served, 0, 0);
        state[0] = Open;
        epoch[0] = 1;
        byte each;
        for (each : 0 .. N - 1) { run member(each) }
    }
}
