/* The claim of a log (src/node/log/): two replicas, one key, a log of up to ENTRIES entries, and up to PROPOSALS proposals.
 *
 * What is checked:
 *  - No caller is told that its lock is durable while another one has been told so, and has not released.
 *  - The epochs of durable locks never fall, and no epoch is opened twice.
 *
 * What stands for what:
 *  - The embedder: it calls any replica elected or deposed at any time, and applies entries as late as it likes.
 *  - The log: it commits any proposal that was ever made, in any order, any number of times, or never.
 *  - A restart: the replica applies the log again from the start. A snapshot is a prefix of that. With NO_RESTARTS, no
 *    replica restarts or hears of its deposition, so that a longer log fits.
 *  - A move: the key leaves with its lock, and the other log grants it if it is free.
 *  - A replica that stands by claims under a stricter condition, so probes and timers are left out.
 *
 * Ghosts: `holder`, the caller that counts on the lock; `last_epoch`; `opened` and `released`, sets of epochs and holders.
 */
#ifndef ENTRIES
#define ENTRIES 4
#endif
#ifndef PROPOSALS
#define PROPOSALS 4
#endif

mtype = { Claim, Grant, Release, Leave };

/* `after` is the number of leads for a claim, and otherwise the count of the entries that had an effect. */
typedef Proposal { mtype kind; byte after; bit by }
Proposal proposals[PROPOSALS + 1];  /* from 1 on; the number is a claim's nonce, and a grant's holder */
byte made;
byte log[ENTRIES], length;

byte holder, last_epoch, opened, released;
#define ELSEWHERE 255

#define PROPOSE(what, base) made++; proposals[made].kind = what; proposals[made].after = base; proposals[made].by = _pid; pending = made
#define ENTRY proposals[log[applied]]

inline open_at(epoch) {
    assert(!(opened & (1 << epoch)));
    opened = opened | (1 << epoch);
    is_leading = 1
}

active [2] proctype replica() {
    /* The replicated state. The key's epoch is `leads`. */
    byte applied, leads, count, image; bit has_left;
    /* This replica's own. */
    byte pending; bit is_leading;
#ifdef OPENS_AT_ONCE
    byte epoch_now;
#endif
end:
    do
    :: d_step { !is_leading && !pending && made < PROPOSALS ->
        PROPOSE(Claim, leads)
#ifdef OPENS_AT_ONCE
        ; epoch_now = leads + 1; open_at(epoch_now)
#endif
    }
    :: d_step { is_leading && !pending && made < PROPOSALS && !has_left && !image -> PROPOSE(Grant, count) }
    :: d_step { is_leading && !pending && made < PROPOSALS && !has_left && image ->
        holder = (holder == image -> 0 : holder);
        released = released | (1 << image);
        PROPOSE(Release, count)
    }
    :: d_step { is_leading && !pending && made < PROPOSALS && !has_left -> PROPOSE(Leave, count) }
#ifndef NO_RESTARTS
    :: d_step { is_leading || pending -> is_leading = 0; pending = 0 }
    :: d_step { applied -> applied = 0; leads = 0; count = 0; image = 0; has_left = 0; is_leading = 0; pending = 0 }
#endif
#ifdef SKIPS
    :: d_step { applied < length -> applied++ }
#endif
    :: d_step { applied < length ->
        if
        :: ENTRY.kind == Claim && ENTRY.after == leads ->
            leads++; count++;
#ifdef CLAIMS_WHAT_LEFT
            has_left = 0;
#endif
            if
#if defined(BY_NAME)
            :: ENTRY.by == _pid -> open_at(leads)
#elif defined(OPENS_AT_ONCE)
            :: log[applied] == pending
#else
            :: log[applied] == pending -> open_at(leads)
#endif
            :: else -> is_leading = 0
            fi;
            pending = 0
#ifdef ANY_STEP
        :: ENTRY.kind != Claim ->
#else
        :: ENTRY.kind != Claim && ENTRY.after == count ->
#endif
            count++;
            if
            :: ENTRY.kind == Grant ->
                image = log[applied];
                if
                :: log[applied] == pending && !(released & (1 << image)) ->
                    assert(!holder && leads >= last_epoch);
                    holder = image;
                    last_epoch = leads
                :: else
                fi
            :: ENTRY.kind == Release -> image = 0
            :: ENTRY.kind == Leave ->
                if
                :: !image && holder != ELSEWHERE -> assert(!holder); holder = ELSEWHERE
                :: else
                fi;
                image = 0; has_left = 1
            fi;
            pending = (log[applied] == pending -> 0 : pending)
        :: else
        fi;
        applied++
    }
    od
}

active proctype commit() {
    byte chosen;
end:
    do
    :: atomic { length < ENTRIES && made -> select(chosen : 1 .. made); log[length] = chosen; length++; chosen = 0 }
    od
}
