/*
 * The entries of a coordinator's reentrant lease, and its releases by token
 * (src/node/holder_records/reentries.rs).
 *
 * A lease has three entries. Each caller releases its guard, or detaches it and then releases by
 * token. `detach` does not wait. Any copy of a request may arrive at any later time. The shard
 * commits when it likes, and one failover loses what is not committed.
 *
 * I1: the entry of a guard stays until that guard gives it up.
 * No leak: once each call has its durable answer, the lease is over.
 *
 * Broken variants:
 *   NO_DEFERRAL   a release by token ends an entry at once
 *   NO_RECEIPT    each copy of a release by token takes effect
 *   KEEPS_RECEIPT a failover leaves the receipts in the node
 *   NO_RESUMPTION the release of a marked guard does not carry out the deferred one
 *   EARLY_ANSWER  the answer does not wait for the commit
 */

#define N 3
#define BIT(i) (1 << (i))
#define ALL (BIT(N) - 1)
/* No message says that a first entry is detached. */
#define FURTHER (ALL - 1)
#define NEWEST(set) ((set) & 4 -> 4 : ((set) & 2 -> 2 : (set)))

/* Each is a set of entries. A receipt has the number of its caller's entry. */
typedef Shard { byte present = ALL; byte guarded = FURTHER; byte marked; byte receipts }
Shard now, durable;

byte held = ALL;
/* The calls that were sent, and those that have their answer. */
byte releases, detaches, by_token;
byte released, detached, released_by_token;
bool has_failed_over;
byte chosen;

inline copy(from, to) {
    to.present = from.present;
    to.guarded = from.guarded;
    to.marked = from.marked;
    to.receipts = from.receipts
}

inline release_by_token() {
    chosen = now.present & now.guarded & ~now.marked;
#ifdef NO_DEFERRAL
    chosen = 0;
#endif
    if
    :: chosen && !(now.present & FURTHER & ~now.guarded) -> now.marked = now.marked | NEWEST(chosen)
    :: else ->
        chosen = now.present & ~now.guarded;
        chosen = (chosen -> chosen : now.present);
        now.present = now.present & ~NEWEST(chosen)
    fi;
    chosen = 0
}

/* The reply is lost, or comes after a commit. */
inline answer(answered) {
    if
    :: skip
    :: answered = answered | me;
#ifndef EARLY_ANSWER
        copy(now, durable)
#endif
    fi
}

active [N] proctype entry() {
    byte me = BIT(_pid);
end:
    do
    :: atomic { held & me -> held = held & ~me; releases = releases | me }
    :: atomic { held & me ->
        held = held & ~me;
        detaches = detaches | me & FURTHER;
        by_token = by_token | me
    }
    :: atomic { releases & me ->
        if
        :: now.present & me ->
            now.present = now.present & ~me;
#ifndef NO_RESUMPTION
            if
            :: now.marked & me -> release_by_token()
            :: else
            fi
#endif
        :: else
        fi;
        answer(released)
    }
    :: atomic { detaches & me ->
        now.guarded = now.guarded & ~me;
        now.present = now.present & ~(now.marked & me);
        answer(detached)
    }
    :: atomic { by_token & me ->
        if
        :: !(now.receipts & me) ->
            release_by_token();
#ifndef NO_RECEIPT
            now.receipts = now.receipts | me
#endif
        :: else
        fi;
        answer(released_by_token)
    }
    od
}

active proctype log() {
end:
    do
    :: atomic { copy(now, durable) }
    :: atomic { !has_failed_over ->
        has_failed_over = true;
        chosen = now.receipts;
        copy(durable, now);
#ifdef KEEPS_RECEIPT
        now.receipts = chosen;
#endif
        chosen = 0
    }
    :: assert((held & now.present) == held)
    :: !held && released == releases && detached == detaches && released_by_token == by_token ->
        assert(!now.present)
    od
}
