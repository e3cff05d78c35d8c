/* The entries of a coordinator's reentrant lease (src/node/client/adapters/tally.rs), and their releases by token.
 *
 * A message that was sent may arrive at any later time, and any number of times. A failover keeps what has committed, raises
 * the epoch, and loses the receipts. The assertion: the lease ends only when each entry was released.
 *
 * NOT_DURABLE   the second entry is made before the shard's note of it has committed
 * EARLY_COUNT   the detached entries are reported while a guard is left
 * ANY_EPOCH     a release by token is carried out in any epoch
 * NO_RECEIPT    a leader does not remember a release
 */
#define ENTRIES 3
#define EPOCHS 3

/* The coordinator, and the callers that have the token. */
byte made = 1, guards = 1, detached, releases;
bool sent_entered, is_known, sent_commit;
byte sent_detached;
/* The epoch that each release names. */
byte named[ENTRIES];

/* The shard: in the leader's memory, and in the log. */
byte epoch = 1, receipts;
bool entered, logged_entered;
byte expected, logged_expected, counted, logged_counted;

inline end_lease() { assert(guards == 0 && releases == detached) }

inline settle() {
    if
    :: expected > 0 && counted >= expected -> end_lease()
    :: else
    fi
}

inline guard_goes() {
    guards--;
    if
    :: guards == 0 && detached == 0 -> sent_commit = true
#ifdef EARLY_COUNT
    :: detached > 0 && sent_entered -> sent_detached = detached
#else
    :: guards == 0 && detached > 0 && sent_entered -> sent_detached = detached
#endif
    :: else
    fi
}

#ifdef ANY_EPOCH
#define ARRIVES(n) (named[n] > 0 && !(receipts & 1 << n))
#else
#define ARRIVES(n) (named[n] == epoch && !(receipts & 1 << n))
#endif

inline release(n) {
#ifndef NO_RECEIPT
    receipts = receipts | 1 << n;
#endif
    if
    :: entered -> counted++; settle()
    :: else -> end_lease()
    fi
}

active proctype all() {
end:
    do
    :: d_step { guards > 0 -> sent_entered = true }
#ifdef NOT_DURABLE
    :: d_step { entered -> is_known = true }
#else
    :: d_step { logged_entered -> is_known = true }
#endif
    :: d_step { is_known && guards > 0 && made < ENTRIES -> made++; guards++ }
    :: d_step { guards > 0 -> guard_goes() }
    :: d_step { guards > 0 -> detached++; guard_goes() }
    :: d_step { releases < detached -> named[releases] = epoch; releases++ }

    :: d_step { sent_entered -> entered = true }
    :: d_step { sent_detached > 0 -> entered = true; expected = sent_detached; settle() }
    :: d_step { sent_commit -> end_lease() }
    :: d_step { ARRIVES(0) -> release(0) }
    :: d_step { ARRIVES(1) -> release(1) }
    :: d_step { ARRIVES(2) -> release(2) }
    :: d_step { logged_entered = entered; logged_expected = expected; logged_counted = counted }
    :: d_step {
        epoch < EPOCHS -> epoch++; receipts = 0;
        entered = logged_entered; expected = logged_expected; counted = logged_counted
    }
    /* A node that leads again still has its counts. */
    :: d_step { epoch < EPOCHS -> epoch++; receipts = 0 }
    od
}
