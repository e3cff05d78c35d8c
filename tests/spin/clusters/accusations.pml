/* The rules of an eviction (src/node/cluster/map/accusations.rs): N members that all are fit at first.
 *
 * What is checked, under each set of one-sided partitions and deaths:
 *  - A member that lives is evicted only if two others don't hear it, and one member always stays fit.
 *  - In the end, each dead member is evicted, unless all are dead.
 *
 * What stands for what:
 *  - A step reads the map and changes it at once, since the log takes a change only at the index that was read.
 *  - Only the accusation of a dead member is overdue. A living one that is too slow to answer is a wrong suspicion, which
 *    eviction.pml covers.
 */
#ifndef N
#define N 3
#endif

#define BIT(member) (1 << (member))
byte deaf[N];  /* the members that each one does not hear */
byte accused[N], dead, evicted;

#define IS_FIT(member) (!(evicted & BIT(member)))

inline judge(suspect) {
    voters = 0; accusers = 0; deniers = 0; defenders = 0;
    for (voter : 0 .. N - 1) {
        if
#ifdef EVICTED_VOTE
        :: voter != suspect ->
#else
        :: voter != suspect && IS_FIT(voter) ->
#endif
            voters++;
            if
            :: accused[voter] & BIT(suspect) -> accusers++
            :: else -> defenders = defenders + ((dead & BIT(voter)) == 0)
            fi
        :: else
        fi;
        deniers = deniers + ((deaf[voter] & BIT(suspect)) != 0)
    }
    if
#if defined(ONE_ACCUSER)
    :: 2 * accusers > voters || ((dead & BIT(suspect)) && !defenders) ->
#elif defined(ONLY_MAJORITY)
    :: accusers >= 2 && 2 * accusers > voters ->
#elif defined(NO_ANSWERS)
    :: (accusers >= 2 && 2 * accusers > voters) || !defenders ->
#else
    :: (accusers >= 2 && 2 * accusers > voters) || ((dead & BIT(suspect)) && !defenders) ->
#endif
        evicted = evicted | BIT(suspect);
        assert((dead & BIT(suspect)) || deniers >= 2);
        assert((evicted | dead) != BIT(N) - 1)
    :: else
    fi
}

active proctype cluster() {
    byte own, other, voter, voters, accusers, deniers, defenders, before;
    atomic {
        select(dead : 0 .. BIT(N) - 2);
        for (own : 0 .. N - 1) {
            select(other : 0 .. BIT(N) - 1);
            deaf[own] = ((dead & BIT(own)) -> 0 : (other | dead) & ~BIT(own))
        }
    }
    /* Any member takes a step. `resting` has those whose last step has changed nothing. */
    byte resting = dead;
    do
    :: atomic { resting != BIT(N) - 1 ->
        select(own : 0 .. N - 1);
        if
        :: !(resting & BIT(own)) ->
            before = evicted;
            resting = (accused[own] == deaf[own] -> resting | BIT(own) : dead);
            accused[own] = deaf[own];
            for (other : 0 .. N - 1) {
                if
                :: (accused[own] & BIT(other)) && IS_FIT(other) -> judge(other)
                :: else
                fi
            }
            resting = (evicted == before -> resting : dead)
        :: else
        fi;
        own = 0; other = 0; voter = 0; voters = 0; accusers = 0; deniers = 0; defenders = 0; before = 0
    }
    :: resting == BIT(N) - 1 -> break
    od;
    assert((evicted & dead) == dead)
}
