/* A shard that moves between the servers of a cluster (src/server/cluster/shard.rs): OPENINGS openings of the shard, one
 * name of a lock, and up to CHANGES commands that change it.
 *
 * What is checked: each reply is based on the lock that a client holds, and on no other. So no lock has a second holder, a
 * released lock does not return, and reads and refusals are linearizable.
 *
 * What stands for what:
 *  - A node: it keeps nothing from one opening to the next, so each opening is a process. They all may run at once, on as
 *    many nodes or on fewer.
 *  - A pause, or a write that is late: a process whose steps aren't taken. A crash is a pause for ever.
 *  - The library's shard: it may be on any node at any step. Its lease is one variable, which moves with it and does not end
 *    before the horizon of its holder. `shard_move.pml` checks that.
 *  - Time: a horizon passes at any moment. A short lock is over then. A long one lasts until it is released.
 *  - The log: the lock that it gives. An opening reads it as of its own head, since earlier parts do not change.
 *  - Commands: one at a time. A reply is sent in the step in which its batch commits.
 *
 * Ghost: `held`, the lock according to the replies so far.
 */
#ifndef OPENINGS
#define OPENINGS 3
#endif
#ifndef CHANGES
#define CHANGES 3
#endif

/* A lock is its number, and the writer whose horizon it ends by. That is 0 for a long lock. */
#define LOCK(number, writer) ((number) << 3 | (writer))
#define NUMBER(lock) ((lock) >> 3)
#define IS_SHORT(lock) ((lock) & 7)
#define LIVE(lock) (IS_SHORT(lock) && has_passed[(lock) & 7] -> 0 : (lock))

typedef Head { byte writer; bit is_sealed; byte next }

#define SET(to, w, s, n) to.writer = w; to.is_sealed = s; to.next = n
#define IS_CURRENT(it) (it.writer == head.writer && it.is_sealed == head.is_sealed && it.next == head.next)
#define ME (_pid + 1)

/* The store. */
Head head;
byte stored;

byte lease;                  /* the writer that holds it, or none */
bit has_passed[OPENINGS + 1];

byte openings, changes;
byte held;

#ifdef FENCE_NO_COMPARE      /* mutation: the swap of step 3 takes any head */
#define MAY_FENCE true
#else
#define MAY_FENCE IS_CURRENT(own)
#endif
#ifdef APPEND_NO_COMPARE     /* mutation: the swap does not keep earlier writers out */
#define MAY_APPEND true
#else
#define MAY_APPEND IS_CURRENT(own)
#endif
#ifdef SEAL_NO_COMPARE       /* mutation */
#define MAY_SEAL true
#else
#define MAY_SEAL IS_CURRENT(own)
#endif
#ifdef NO_WAIT               /* mutation: no step 2 */
#define MAY_OPEN true
#else
#define MAY_OPEN (own.is_sealed || !former || former != own.writer)
#endif
#ifdef ANY_LEASE             /* mutation: step 4 also revokes a lease that was taken after step 1 */
#define MAY_TAKE true
#else
#define MAY_TAKE (!lease || lease == former)
#endif
#ifdef NO_HORIZON            /* mutation: the keyspace answers until it learns that the lease is lost */
#define MAY_ANSWER true
#else
#define MAY_ANSWER !has_passed[ME]
#endif

inline reply() {
    printf("@ %d replies: the lock was %d and is %d; a client holds %d\n", ME, LIVE(before), lock, LIVE(held));
    assert(LIVE(before) == LIVE(held));
    held = lock; before = 0
}

inline append() {
    stored = (is_logged -> lock : 0);
    head.next++; own.next++; must_write = false;
    printf("@ %d appends lock %d\n", ME, stored)
}

inline put(new) {
#ifdef FORGETS_LOGGED        /* mutation: a logged lock that gets a short TTL counts as one that the log lacks */
    is_logged = false;
#endif
    lock = new;
    is_logged = is_logged || !IS_SHORT(lock);
    must_write = must_write || is_logged
}

active [OPENINGS] proctype opening() {
    Head own;
    byte former, lock, before;
    bit is_logged, must_write;

    /* Steps 1 and 2. An opening that has to wait, or is replaced, ends here: the next try is another opening. */
#ifdef LEASE_FIRST           /* mutation */
end: d_step { openings == _pid -> openings++; former = lease; printf("@ %d reads lease %d\n", ME, former) }
    d_step { SET(own, head.writer, head.is_sealed, head.next); printf("@ %d reads the head of %d\n", ME, own.writer) }
#else
end: d_step { openings == _pid -> openings++; SET(own, head.writer, head.is_sealed, head.next);
        printf("@ %d reads the head of %d\n", ME, own.writer) }
    d_step { former = lease; printf("@ %d reads lease %d\n", ME, former) }
#endif

    /* Step 3. */
end_fence:
    d_step { MAY_OPEN && MAY_FENCE ->
        SET(head, ME, false, head.next); SET(own, ME, false, head.next);
        lock = stored; is_logged = (lock != 0);
        printf("@ %d swaps the head, and reads lock %d\n", ME, lock) }

    /* Step 4. The first batch skips the tokens of unlogged locks. Its swap also shows that the head is still this writer's. */
end_lease:
    d_step { MAY_TAKE ->
#ifndef NO_LEASE             /* mutation */
        lease = ME;
#endif
#ifndef NO_FIRST_BATCH       /* mutation: replies do not wait for it */
        must_write = true;
#endif
        former = 0; printf("@ %d serves\n", ME) }

    do
    :: atomic { MAY_ANSWER ->
           before = lock;
           if
           :: skip           /* a read, or a refusal */
           :: changes < CHANGES ->
              changes++;
              if
              :: !LIVE(lock) ->
                 must_write = must_write || is_logged; is_logged = false;
                 if :: put(LOCK(changes, ME)) :: put(LOCK(changes, 0)) fi
              :: LIVE(lock) -> if :: put(LOCK(NUMBER(lock), ME)) :: put(LOCK(NUMBER(lock), 0)) fi
              :: LIVE(lock) -> must_write = must_write || is_logged; is_logged = false; lock = 0
              fi
           fi;
           if :: !must_write -> reply() :: else fi }
       if
       :: must_write ->
end_append: d_step { MAY_APPEND -> append(); reply() }
       :: else
       fi
#ifdef EARLY_SEAL            /* mutation: seals when the log has all locks, and stops serving only later */
    :: d_step { !own.is_sealed && (is_logged || !lock) && MAY_SEAL -> head.is_sealed = true; own.is_sealed = true }
#endif
    :: break                 /* A renewal of the lease has failed. */
    od;

#ifdef NO_LAST_BATCH         /* mutation: the locks that the log lacks are not written */
    skip;
#else
    is_logged = (lock != 0);
#endif
end_close:
    d_step { MAY_APPEND -> append(); lock = 0; is_logged = false }
end_seal:
    d_step { MAY_SEAL -> head.is_sealed = true; SET(own, 0, 0, 0); printf("@ %d seals the head\n", ME) }
}

#define PASS(writer) :: d_step { openings >= writer && !has_passed[writer] -> has_passed[writer] = true; printf("@ the horizon of %d passes\n", writer) }

active proctype time() {
end:
    do
    :: d_step { lease && has_passed[lease] -> lease = 0; printf("@ the lease ends\n") }
    PASS(1)
    PASS(2)
    PASS(3)
#if OPENINGS > 3
    PASS(4)
#endif
    od
}
