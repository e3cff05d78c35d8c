/* The renewal of a lock on a quorum of three nodes (src/recipes/quorum/lease.rs). quorum.pml has its acquisition.
 *
 * One holder, whose token is T, and one clock. A node grants 1 or TTL ticks, as a term may cut a lease short. Any request
 * or answer may be lost: that stands for a node that is down, too. A request of the acquisition that has timed out may
 * arrive until its node is a member; no other request is delayed. Another client takes the lock in one step, at a
 * majority without a lease of the holder, and releases it at once.
 *
 * Checked: no other client gets the lock before the holder's deadline, and no renewal succeeds after one has had it.
 * With REVOKE, leases also end early. Then only the second holds, for renewals that begin later and reach all members
 * that have revoked, or know of one that has.
 */
#define END 3
#define TTL 2
mtype = { Member, Unknown, Out };

byte clock;
byte ends[3];      /* of the holder's lease at each node */
bool own_high[3];  /* its token is above T */
bool high[3];      /* the node's next token is above T */
bool revoked[3];

mtype part[3];
byte promised[3];  /* a member's `until` */
bool lost_early[3];
byte answer[3];    /* the `until` of this round's answer; 0 for none */
byte deadline, began;
bool delayed;      /* the acquisition's request to node 2 */
bool renews, taken, taken_before;

#define LIVE(n) (clock < ends[n])
#define MIN(a,b) ((a) < (b) -> (a) : (b))
#define MAX(a,b) ((a) < (b) -> (b) : (a))
#define MAJORITY_UNTIL MAX(MIN(answer[0], answer[1]), MIN(MAX(answer[0], answer[1]), answer[2]))

#ifdef REQUESTED   /* mutation: the requested TTL is taken for the granted one */
#define HEARD(ticks) TTL
#else
#define HEARD(ticks) ticks
#endif
#ifdef LATE        /* mutation: answers after the deadline count */
#define IN_TIME true
#else
#define IN_TIME (clock < deadline)
#endif
#ifdef ANY_WITNESS /* mutation: a new lease is a witness whatever its token */
#define LOW(n) true
#else
#define LOW(n) !own_high[n]
#endif
#ifdef FORGET_OUT  /* mutation: a lease of a renewal that failed is found by the next one */
#define AFTER(n) (part[n] == Out -> Unknown : part[n])
#else
#define AFTER(n) part[n]
#endif
#ifdef FIND_DELAYED /* mutation: a lease from a request that has timed out is a witness whatever its token */
#define TIMED_OUT Unknown
#else
#define TIMED_OUT Out
#endif
#define DOUBT (lost_early[0] || lost_early[1] || lost_early[2])
#ifdef TRUST_SILENT /* mutation: silent members are witnesses though another has lost its lease */
#define TRUSTS true
#else
#define TRUSTS !DOUBT
#endif
#ifdef REVOKE
#define REVOKES true
#else
#define REVOKES false
#endif

#define WITNESS(n) (answer[n] -> (part[n] != Out || LOW(n)) : (TRUSTS && part[n] == Member && began < promised[n]))
#define WITNESSES (WITNESS(0) + WITNESS(1) + WITNESS(2))
#define HIDDEN(n) (revoked[n] && part[n] == Member)

#define PROLONG(n,ticks,is_heard) \
  :: d_step { renews && !answer[n] && (LIVE(n) || part[n] == Out) -> \
        if :: !LIVE(n) -> own_high[n] = high[n]; high[n] = true :: else fi; \
        ends[n] = MAX(ends[n], clock + ticks); answer[n] = (is_heard && IN_TIME -> began + HEARD(ticks) : 0) }
#define NODE(n,m) PROLONG(n,1,true) PROLONG(n,TTL,true) PROLONG(n,TTL,false) \
  :: d_step { renews && !answer[n] && !LIVE(n) && part[n] != Out -> \
        lost_early[n] = lost_early[n] || began < promised[n]; \
        part[n] = (part[n] == Member -> Unknown : Out); promised[n] = 0; revoked[n] = false } \
  :: d_step { REVOKES && LIVE(n) && !renews -> ends[n] = 0; revoked[n] = (part[n] == Member) } \
  :: atomic { !LIVE(n) && !LIVE(m) -> assert(REVOKES || clock >= deadline); taken = true; high[n] = true; high[m] = true }

#define JOIN(n) if :: answer[n] -> part[n] = Member; promised[n] = answer[n]; lost_early[n] = false :: else fi
#define CLOSE(n) answer[n] = 0; part[n] = AFTER(n)
#define CLOSE_ALL CLOSE(0); CLOSE(1); CLOSE(2); renews = false; began = 0; taken_before = false
#define FOUNDER(n) part[n] = Member; ends[n] = TTL; promised[n] = TTL; high[n] = true

active proctype system()
{
  atomic {
    FOUNDER(0); FOUNDER(1); deadline = TTL; part[2] = Unknown;
    if :: skip :: high[2] = true :: high[2] = true; own_high[2] = true; ends[2] = TTL :: FOUNDER(2)
       :: part[2] = TIMED_OUT; delayed = true fi
  }
end:
  do
  :: d_step { clock < END -> clock++ }
  :: d_step { !renews && clock < deadline -> renews = true; began = clock; taken_before = taken }
  :: d_step { delayed -> delayed = false;
        if :: !LIVE(2) -> own_high[2] = high[2]; high[2] = true :: else fi; ends[2] = MAX(ends[2], clock + TTL) }
  NODE(0,1) NODE(1,2) NODE(2,0)
  /* It fails, or is dropped. */
  :: d_step { renews -> CLOSE_ALL }
  :: atomic { renews && clock < MAJORITY_UNTIL && WITNESSES >= 2 && (DOUBT || !(HIDDEN(0) || HIDDEN(1) || HIDDEN(2))) ->
        assert(!(REVOKES -> taken_before : taken));
        d_step { taken = false; deadline = MAX(deadline, MAJORITY_UNTIL); JOIN(0); JOIN(1); JOIN(2); CLOSE_ALL;
          delayed = delayed && part[2] != Member } }
  od
}
