/* Fencing tokens from a quorum of independent lock managers: three nodes, one key, CL clients, ACQ acquisitions each.
 *
 * There is no clock. One process takes any enabled step at any time; safety is checked in every state, so a client or
 * node that "stops for ever" is one whose steps aren't taken any more.
 *
 * What stands for what:
 *  - A message that is late: the step it causes is taken late. A lost one: never. An answer that is lost or late: the
 *    client decides on any majority of the answers that are there.
 *  - env(n): node n grants the key to somebody else. It stands for all that never succeeds: a repeated or late request of
 *    an attempt that is over, a client that stopped after round 1, further clients. It ends the lease that was live at n.
 *  - A lease expires at any moment: the next grant at n needs no release. Expiry without a next grant only makes node n
 *    refuse round 2, which is the same as a lost message.
 *  - live bit n of a client: its lease at n, named by the token that n granted, is (or may be) still live.
 *  - A crash of a node that kept its counters: its leases are gone, its counter may skip numbers: env(n) covers it; with
 *    VOLATILE it is explicit.
 *
 * Ghosts: `used`, tokens of acquisitions that succeeded; `top`, the highest of them; `floor`, top when an attempt began.
 */
#ifndef CL
#define CL 2
#endif
#ifndef ACQ
#define ACQ 2
#endif
#ifndef K
#define K 7       /* counters end here */
#endif
#ifndef INIT
#define INIT 2    /* counters begin anywhere from 0 to INIT */
#endif
#ifndef TOKS
#define TOKS 7    /* with RES: K + 1 */
#endif
#ifndef AMNESIA
#define AMNESIA 0 /* crashes after which a node has no counters */
#endif

byte cnt[3];
typedef Client { byte ph; byte left; byte g[3]; byte live; byte T; byte conf; byte floor; int pred };
Client c[CL];
int  used;
byte top;
#ifdef RES        /* the resource: accepts a token that is no lower than its mark */
int  sent;        /* tokens that may write, at any time and any number of times from now on: messages are late and repeated */
int  before[TOKS];/* of each of them, what was in `sent` when its acquisition began: the older holders */
byte mark;
int  gone;        /* the older holders of all who have written: none of them may be accepted any more */
#endif
byte mx;          /* scratch, always 0 between steps */
#if AMNESIA > 0
byte crashes = AMNESIA;
byte down;        /* bit n: node n has no counter and answers nobody */
byte heard[3];    /* whose counters it has read */
byte read[3];     /* the highest of them */
#define UP(n) (!(down & (1<<n)))
#else
#define UP(n) true
#endif
#ifdef VOLATILE   /* what round 2 told a node is not on its disk */
byte disk[3];
#ifndef RESTARTS
#define RESTARTS 1
#endif
byte restarts = RESTARTS;
#define PERSIST(n) disk[n] = cnt[n]
#ifdef STABLE     /* remedy: a node stores what it was told before it confirms */
#define STORE(n) disk[n] = cnt[n]
#else
#define STORE(n) skip
#endif
#else
#define PERSIST(n) skip
#define STORE(n) skip
#endif
#ifdef OLDREPLY
byte old[CL*3];
byte oldlive[CL];
#endif


#ifdef SYM        /* Nodes are alike, and so are clients: of all states that differ by their names, one is kept.
*/
c_code {
/* NC comes from the compiler's command line: CL */
static const unsigned char perms[6][3] = {{0,1,2},{1,0,2},{2,0,1},{0,2,1},{1,2,0},{2,1,0}};
static void canon(void)
{
	unsigned long long best[3+NC*1], v[3+NC*1], k; int p, i, n, j, first = 1;
	int np = NC==1 ? 1 : NC==2 ? 2 : 6;
	for (p = 0; p < np; p++) {
		for (n = 0; n < 3; n++) {
			k = now.cnt[n];
			for (j = 0; j < NC; j++) { i = perms[p][j];
				k = k<<8 | now.c[i].g[n];
				k = k<<2 | ((now.c[i].live>>n)&1)<<1 | ((now.c[i].conf>>n)&1);
			}
			v[n] = k;
		}
#define SWAP(a,b) if (v[a] < v[b]) { k = v[a]; v[a] = v[b]; v[b] = k; }
		SWAP(0,1) SWAP(1,2) SWAP(0,1)
		for (j = 0; j < NC; j++) { i = perms[p][j];
			v[3+j] = now.c[i].ph | now.c[i].left<<4 | now.c[i].T<<8 | now.c[i].floor<<16 | (unsigned long long)now.c[i].pred<<24;
		}
		for (j = 0; !first && j < 3+NC && v[j] == best[j]; j++) ;
		if (first || (j < 3+NC && v[j] < best[j])) memcpy(best, v, sizeof v);
		first = 0;
	}
	for (j = 0; j < NC; j++) {
		k = best[3+j]; now.c[j].ph = k&15; now.c[j].left = (k>>4)&15; now.c[j].T = (k>>8)&255; now.c[j].floor = (k>>16)&255; now.c[j].pred = k>>24;
		now.c[j].live = now.c[j].conf = 0;
	}
	for (n = 0; n < 3; n++) {
		k = best[n];
		for (j = NC-1; j >= 0; j--) {
			now.c[j].conf |= (k&1)<<n; now.c[j].live |= ((k>>1)&1)<<n; k >>= 2;
			now.c[j].g[n] = k&255; k >>= 8;
		}
		now.cnt[n] = k;
	}
}
}
#define SAME c_code { canon(); }
#else
#define SAME skip
#endif

#ifdef OLDREPLY
#define LOSE1(i,n) c[i].live = c[i].live & (7 - (1<<n)); oldlive[i] = oldlive[i] & (7 - (1<<n))
#else
#define LOSE1(i,n) c[i].live = c[i].live & (7 - (1<<n))
#endif
#if CL == 1
#define LOSE(n) LOSE1(0,n)
#elif CL == 2
#define LOSE(n) LOSE1(0,n); LOSE1(1,n)
#else
#define LOSE(n) LOSE1(0,n); LOSE1(1,n); LOSE1(2,n)
#endif
#define TWO(s) ((s)==3 || (s)==5 || (s)==6 || (s)==7)

#ifdef RES
#define PRED(i) c[i].pred=sent
#define HOLDS(i) sent = sent | (1<<c[i].T); before[c[i].T] = c[i].pred
#define WRITE(t) :: atomic { (sent & (1<<t)) && t>=mark && !(mark==t) -> printf("@ the resource accepts a write with token %d\n", t); \
        assert(!(gone & (1<<t))); d_step { mark=t; gone = gone | before[t]; SAME } }
#else
#define PRED(i) skip
#define HOLDS(i) skip
#endif

/* An attempt is over, or given up: nothing of it matters any more. */
#define CLEAR(i) c[i].ph=0; c[i].g[0]=0; c[i].g[1]=0; c[i].g[2]=0; c[i].live=0; c[i].T=0; c[i].conf=0; c[i].floor=0; c[i].pred=0

#ifdef OLDREPLY /* mutation: an answer to the attempt before is taken for one to this */
#define KEEP(i) old[i*3]=c[i].g[0]; old[i*3+1]=c[i].g[1]; old[i*3+2]=c[i].g[2]; oldlive[i]=c[i].live
#define LATE(i,n) :: d_step { c[i].ph==1 && c[i].g[n]==0 && old[i*3+n] -> c[i].g[n]=old[i*3+n]; old[i*3+n]=0; \
        c[i].live = c[i].live | (oldlive[i] & (1<<n)); printf("@ client %d hears node %d's old answer: %d\n", i, n, c[i].g[n]) }
#else
#define KEEP(i) skip
#define LATE(i,n)
#endif

#define BEGIN(i) \
  :: d_step { c[i].ph==0 && c[i].left -> c[i].left--; c[i].ph=1; c[i].floor=top; PRED(i); printf("@ client %d begins; highest token finished so far: %d\n", i, top); SAME }

/* Round 1 at node n, for attempt i. If it was granted before: a repeated request whose answer arrives instead. */
#define GRANT(i,n) \
  :: d_step { c[i].ph==1 && UP(n) && cnt[n]<K -> cnt[n]++; PERSIST(n); LOSE(n); c[i].g[n]=cnt[n]; \
        c[i].live = c[i].live | (1<<n); printf("@ node %d grants to client %d: %d\n", n, i, c[i].g[n]); SAME }

#define ENV(n) \
  :: d_step { UP(n) && cnt[n]<K -> cnt[n]++; PERSIST(n); LOSE(n); \
        printf("@ node %d grants to nobody who succeeds: %d\n", n, cnt[n]); SAME }

/* The client has the answers of the nodes in q, a majority, and decides on the highest token of them. */
#define HAS(i,n,q) (!((q)&(1<<n)) || c[i].g[n])
#define MAX(i,n,q) if :: ((q)&(1<<n)) && c[i].g[n]>mx -> mx=c[i].g[n] :: else fi
#if defined(NOROUND2)
#define DONE1(i,n,q) if :: ((q)&(1<<n)) -> c[i].conf = c[i].conf | (1<<n) :: else fi
#elif defined(FAST)   /* nodes of q whose answer was T already have nothing to be told */
#define DONE1(i,n,q) if :: ((q)&(1<<n)) && c[i].g[n]==mx -> c[i].conf = c[i].conf | (1<<n) :: else fi
#else
#define DONE1(i,n,q) skip
#endif
#define DECIDE(i,q) \
  :: d_step { c[i].ph==1 && HAS(i,0,q) && HAS(i,1,q) && HAS(i,2,q) -> mx=0; \
        MAX(i,0,q); MAX(i,1,q); MAX(i,2,q); c[i].T=mx; \
        DONE1(i,0,q); DONE1(i,1,q); DONE1(i,2,q); KEEP(i); \
        mx=0; c[i].g[0]=0; c[i].g[1]=0; c[i].g[2]=0; c[i].live = c[i].live & q; c[i].ph=2; \
        printf("@ client %d decides on %d by the answers of set %d; nodes done already: set %d\n", i, c[i].T, q, c[i].conf); SAME }

/* Round 2 at node n: raise the counter to T. */
#if defined(NOLIVE)    /* whatever became of the lease */
#define MAY(i,n) true
#else
#define MAY(i,n) (c[i].live & (1<<n))
#endif
#define RAISE(i,n) \
  :: d_step { c[i].ph==2 && UP(n) && !(c[i].conf & (1<<n)) && MAY(i,n) -> \
        if :: cnt[n] < c[i].T -> cnt[n] = c[i].T :: else fi; STORE(n); c[i].conf = c[i].conf | (1<<n); \
        printf("@ node %d confirms %d to client %d; its counter is %d\n", n, c[i].T, i, cnt[n]); SAME }

#ifdef BYOWNER         /* mutation: a lease is named by its owner; a repeated request of round 1 is granted again in round 2 */
#define AGAIN(i,n) \
  :: d_step { c[i].ph==2 && UP(n) && cnt[n]<K -> cnt[n]++; LOSE(n); c[i].live = c[i].live | (1<<n); \
        printf("@ node %d grants client %d's repeated request, unheard: %d\n", n, i, cnt[n]) }
#else
#define AGAIN(i,n)
#endif

#define READY(i) (c[i].ph==2 && TWO(c[i].conf))

#define B(i) assert(c[i].T > c[i].floor)   /* later ones are higher */
#define A(i) assert(!(used & (1<<c[i].T))) /* no token twice */
#define FINISH(i) \
  :: atomic { READY(i) -> printf("@ client %d has the lock with token %d; it began when %d had finished\n", i, c[i].T, c[i].floor); B(i); A(i); \
        d_step { HOLDS(i); used = used | (1<<c[i].T); if :: c[i].T>top -> top=c[i].T :: else fi; CLEAR(i); SAME } }

#define GIVEUP(i) \
  :: d_step { c[i].ph>0 -> if :: c[i].ph==1 -> KEEP(i) :: else fi; CLEAR(i); SAME }

#define CLIENT(i) BEGIN(i) GRANT(i,0) GRANT(i,1) GRANT(i,2) LATE(i,0) LATE(i,1) LATE(i,2) \
  DECIDE(i,3) DECIDE(i,5) DECIDE(i,6) DECIDE(i,7) RAISE(i,0) RAISE(i,1) RAISE(i,2) AGAIN(i,0) AGAIN(i,1) AGAIN(i,2) \
  FINISH(i) GIVEUP(i)

#if AMNESIA > 0
/* Node n crashes and has no counters. REMEDY 0: it comes back at once. 1: when it has read the counters of a majority.
 * 2: never. Answers to a recovery before this one don't count (a nonce). */
#define CRASH(n) \
  :: d_step { crashes && UP(n) -> crashes--; cnt[n]=0; LOSE(n); heard[n]=0; read[n]=0; printf("@ node %d crashes and has no counter\n", n); \
        if :: REMEDY>0 -> down = down | (1<<n) :: else fi }
#define READ(n,m) \
  :: d_step { REMEDY==1 && !UP(n) && UP(m) && !(heard[n] & (1<<m)) -> heard[n] = heard[n] | (1<<m); \
        if :: cnt[m]>read[n] -> read[n]=cnt[m] :: else fi; printf("@ node %d reads node %d's counter: %d\n", n, m, cnt[m]) }
#define BACK(n) \
  :: d_step { REMEDY==1 && !UP(n) && TWO(heard[n]) -> down = down & (7-(1<<n)); cnt[n]=read[n]; heard[n]=0; read[n]=0; printf("@ node %d is back with counter %d\n", n, cnt[n]) }
#define NODE(n,a,b) ENV(n) CRASH(n) READ(n,a) READ(n,b) BACK(n)
#elif defined(VOLATILE)
#define NODE(n,a,b) ENV(n) \
  :: d_step { restarts -> restarts--; cnt[n]=disk[n]; LOSE(n); printf("@ node %d restarts with the counter of its disk: %d\n", n, cnt[n]) }
#else
#define NODE(n,a,b) ENV(n)
#endif

active proctype system()
{
  atomic {
    select(mx : 0 .. INIT); cnt[0]=mx; PERSIST(0);
    select(mx : 0 .. INIT); cnt[1]=mx; PERSIST(1);
    select(mx : 0 .. INIT); cnt[2]=mx; PERSIST(2);
    mx=0; c[0].left=ACQ;
#if CL > 1
    c[1].left=ACQ;
#endif
#if CL > 2
    c[2].left=ACQ;
#endif
    SAME
  }
end:
  do
  CLIENT(0)
#if CL > 1
  CLIENT(1)
#endif
#if CL > 2
  CLIENT(2)
#endif
  NODE(0,1,2)
  NODE(1,0,2)
  NODE(2,0,1)
#ifdef RES
  WRITE(1) WRITE(2) WRITE(3) WRITE(4) WRITE(5) WRITE(6)
#endif
  od
}
