/* A shard that moves between the nodes of a cluster (src/server/cluster/member.rs): N nodes, one name of a lock, OPENINGS openings
 * of the shard, LOCKS locks of that name, one after the other.
 *
 * What is checked: a node that opens a shard has the lock that a client holds, and no other, so nobody is granted a lock
 * that another client holds.
 *
 * What stands for what:
 *  - A node that stands still: one whose steps aren't taken. It may have lost its authority when it goes on, and it
 *    takes all steps of the store all the same.
 *  - A message that is late: a copy of it is delivered at any time, again too.
 *  - The authority ends at any time without its node. All locks are over then, because none is granted that it does not
 *    outlast: longer ones are not in this model. That no two nodes have it, and that a node without it grants nothing,
 *    is what a reservation promises.
 *
 * Ghosts: `held`, the lock that a client holds; `over`, the locks whose TTL has passed. A lock that was released is not
 * over: it must not come back.
 */
#ifndef N
#define N 3
#endif
#ifndef OPENINGS
#define OPENINGS 4
#endif
#ifndef LOCKS
#define LOCKS 2
#endif

byte authority;              /* the node that has it, or none */
byte openings;               /* so many yet. Each has a higher number than all before */

/* The store. */
byte opened;                 /* a bit for each opening that is there */
byte moved[OPENINGS + 1];    /* the lock that each has left */

byte late_opened;            /* what is on its way, as bits */
byte late_moved;
byte left[OPENINGS + 1];

byte locks;
byte held;
byte over;

#define IS_OVER(lock) (over & (1 << (lock)))

#ifdef ONE_VALUE             /* mutation: the last opening is one value, which each node overwrites */
#define OPEN(number) opened = 1 << (number)
#else
#define OPEN(number) opened = opened | (1 << (number))
#endif
#ifdef UNNUMBERED            /* mutation: locks are not stored under the number of the opening */
#define AT(number) 1
#else
#define AT(number) (number)
#endif

/* The highest opening in the store. */
#define LAST(it) it = OPENINGS; do :: it && !(opened & (1 << it)) -> it-- :: else -> break od

/* Removes what older openings have left. */
inline clean() {
#ifdef REMOVE_ALL            /* mutation: removes what any has left */
    before = OPENINGS;
#else
    opened = opened & ~((1 << number) - 1);
    before = number - 1;
#endif
    do :: before -> moved[before] = 0; before-- :: else -> break od
}

active [N] proctype node() {
    byte number, before, lock;
    bool cleans;
end:
    do
    :: atomic { !authority && openings < OPENINGS ->
           authority = _pid + 1; openings++; number = openings;
           printf("@ node %d has the authority, opening %d\n", _pid, number) }
       d_step { LAST(before); printf("@ node %d reads that %d was the last\n", _pid, before) }
       d_step { if :: before -> lock = moved[AT(before)] :: else -> lock = 0 fi; before = 0;
           printf("@ node %d reads lock %d\n", _pid, lock) }
       if
       :: d_step { OPEN(number); printf("@ node %d has opened\n", _pid) }
       :: d_step { OPEN(number); late_opened = late_opened | (1 << number); printf("@ node %d has opened, and says so again later\n", _pid) }
#ifdef UNCONFIRMED           /* mutation: the shard is served although the store has not confirmed the opening */
       :: printf("@ node %d was not heard\n", _pid)
#endif
       fi
       d_step {
           if
           :: authority != _pid + 1 || IS_OVER(lock) -> lock = 0
           :: else -> skip
           fi;
           cleans = true;
           printf("@ node %d serves, with lock %d; a client holds %d\n", _pid, lock, held);
           assert(authority != _pid + 1 || lock == held)
       }
       do
       :: d_step { authority == _pid + 1 && (!lock || IS_OVER(lock)) && locks < LOCKS ->
              assert(!held); locks++; held = locks; lock = locks;
              printf("@ node %d grants lock %d\n", _pid, lock) }
       :: d_step { authority == _pid + 1 && lock && lock == held -> held = 0; lock = 0; printf("@ it is released\n") }
       :: d_step { cleans -> clean(); cleans = false; printf("@ node %d removes what is old\n", _pid) }
       :: !cleans -> break
       od;
       /* It does not serve any more. */
       if
       :: authority != _pid + 1
       :: 
#ifdef RESIGNS_FIRST         /* mutation */
          d_step { if :: authority == _pid + 1 -> authority = 0 :: else fi }
#endif
          d_step { moved[AT(number)] = lock; printf("@ node %d leaves lock %d\n", _pid, lock) }
          d_step { if :: authority == _pid + 1 -> authority = 0 :: else fi; printf("@ node %d resigns\n", _pid) }
       :: /* The store has not confirmed that. The leases stay, and the authority with them. */
          d_step { left[number] = lock; late_moved = late_moved | (1 << number); printf("@ node %d can't leave lock %d\n", _pid, lock) }
          authority != _pid + 1
       fi;
       number = 0; lock = 0
    od
}

#define DELIVER(number) \
    :: d_step { late_opened & (1 << number) -> OPEN(number); late_opened = late_opened & ~(1 << number); printf("@ opening %d is heard again\n", number) } \
    :: d_step { late_moved & (1 << number) -> moved[AT(number)] = left[number]; late_moved = late_moved & ~(1 << number); printf("@ the lock of opening %d arrives\n", number) }

active proctype time() {
end:
    do
    :: d_step { held -> over = over | (1 << held); held = 0; printf("@ the lock is over\n") }
    :: d_step { authority -> authority = 0; held = 0; over = (1 << (locks + 1)) - 1; printf("@ the authority is over\n") }
    DELIVER(1)
    DELIVER(2)
    DELIVER(3)
#if OPENINGS > 3
    DELIVER(4)
#endif
    od
}
