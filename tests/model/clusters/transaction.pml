/* A transaction of the lock server (src/server/command/transaction.rs) against an expiry, another
 * client, a snapshot and a crash. The transaction watches a lock, renews it, and sets two names without a TTL.
 *
 * Each switch leaves out one step, and has to fail:
 *   NO_GATE     other commands run during EXEC
 *   NO_PIN      the watched lock can expire during EXEC
 *   NO_FRAME    each command writes its own frame
 *   NO_WAIT     a snapshot is stored while a transaction runs
 *   NO_PAUSE    the journal changes while a transaction runs
 */

bool gate, running, pinned, acknowledged;
bool mine = true;
/* Sets of the two names. */
byte memory, pending, snapshot, journal[2];
/* The journal that is written, and the first one that a recovery reads. */
byte current, first;

inline set(name) {
#ifdef NO_FRAME
    atomic { journal[current] = journal[current] | name; memory = memory | name }
#else
    atomic { pending = pending | name; memory = memory | name }
#endif
}

active proctype exec() {
#ifndef NO_GATE
    gate = true;
#endif
#ifndef NO_PIN
    pinned = true;
#endif
    if
    :: mine ->
        running = true;
        set(1);
        assert(mine); /* the renewal */
        set(2);
        journal[current] = journal[current] | pending;
        running = false;
        acknowledged = true
    :: else
    fi;
    pinned = false;
    gate = false
}

active proctype expiry() { atomic { !pinned -> mine = false } }

active proctype other_client() { atomic { !gate -> mine = false } }

active proctype save() {
    byte seen;
    atomic {
#ifndef NO_PAUSE
        !running;
#endif
        current = 1;
        pending = 0
    }
    seen = memory & 1;
    seen = seen | memory & 2;
#ifndef NO_WAIT
    !running;
#endif
    atomic { snapshot = seen; first = 1 }
}

active proctype crash() {
    byte found;
    atomic {
        found = snapshot | journal[first] | journal[1];
        assert(found == 3 || found == 0 && !acknowledged)
    }
}
