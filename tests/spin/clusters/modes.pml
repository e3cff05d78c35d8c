/*
 * The mode that a coordinator's guards report (`CoordinatedHolder::mode` in src/node/client/leases.rs), against
 * the changes of their entries on the shard (src/node/holder_records/leases.rs).
 *
 * A shared lease has two entries, whose guards are on one node. Each guard upgrades, gives an
 * upgrade up, downgrades, and is released or detached. Any node releases a detached entry. Any copy
 * of a request may arrive at any later time. A rival shares the key whenever the shard lets it.
 * The model has no deadlines, tokens or failovers.
 *
 * I1: while the rival has the key, no guard says that it is exclusive.
 *
 * Broken variants:
 *   FROM_REPLY      a guard takes the lease's mode from the reply to a renewal
 *   ANY_ORDER       a late copy of a downgrade takes effect after a later upgrade
 *   LATE_WEAKENING  a guard stays exclusive until its downgrade has an answer
 *   COUNTS_DETACHED a guard counts on the mode of an entry that is detached
 */

#define N 2
#define CHANGES 3
#define BIT(i) (1 << (i))
#define ALL (BIT(N) - 1)

/* Each is a set of entries: on the coordinator, and on the shard. */
byte guarded = ALL, detached, said_exclusive;
byte exclusive, present = ALL;
bool has_rival;

#ifdef COUNTS_DETACHED
#define COUNTED (guarded | detached)
#else
#define COUNTED guarded
#endif

active [N] proctype entry() {
    byte me = BIT(_pid);
    /* The number of the guard's changes, and the order of the upgrade that it waits for. */
    byte changes, asking;
    /* Sets of orders: those that were sent, and the upgrades that have a reply. */
    byte upgrades, weakenings, granted;
    /* The shard has given up the changes up to this order. */
    byte passed;
    byte order;
end:
    do
    :: atomic { guarded & me && !(said_exclusive & me) && !asking && changes < CHANGES ->
        changes++;
        asking = changes;
        upgrades = upgrades | BIT(changes)
    }
    :: atomic { asking && granted & BIT(asking) -> asking = 0; said_exclusive = said_exclusive | me }
    /* It downgrades, or gives the upgrade up. */
    :: atomic { guarded & me && (asking || said_exclusive & me) && changes <= CHANGES ->
        asking = 0;
        changes++;
        weakenings = weakenings | BIT(changes);
#ifndef LATE_WEAKENING
        said_exclusive = said_exclusive & ~me
#endif
    }
#ifdef LATE_WEAKENING
    :: atomic { !(exclusive & me) -> said_exclusive = said_exclusive & ~me }
#endif
#ifdef FROM_REPLY
    :: atomic { guarded & me && !asking && exclusive -> said_exclusive = said_exclusive | me }
#endif
    :: atomic { guarded & me && !asking -> guarded = guarded & ~me }
    :: atomic { guarded & me && !asking -> guarded = guarded & ~me; detached = detached | me }

    /* A release arrives: that of its guard, or one by token. */
    :: atomic { present & me & ~guarded -> present = present & ~me; exclusive = exclusive & ~me }
    /* A copy of one of its changes arrives. */
    :: atomic { present & me ->
        select(order : 1 .. 4);
        if
        :: upgrades & BIT(order) && order > passed ->
            passed = order - 1;
            if
            :: !has_rival -> exclusive = exclusive | me; granted = granted | BIT(order)
            :: else
            fi
#ifdef ANY_ORDER
        :: weakenings & BIT(order) ->
#else
        :: weakenings & BIT(order) && order > passed ->
#endif
            passed = (order > passed -> order : passed);
            exclusive = exclusive & ~me
        :: else
        fi;
        order = 0
    }
    od
}

active proctype rival() {
end:
    do
    :: atomic { !exclusive -> has_rival = !has_rival }
    :: assert(!(has_rival && guarded && said_exclusive & COUNTED))
    od
}
