/*
 * A model of raft's promise rule, for Spin. The property is that two processes never hold a group at once.
 * `make model` checks it, and docs/explanation/raft.md explains the rule.
 *
 * A "Code:" line names a function that implements the rule below it. A module that begins with a dot is in the
 * package kubevip_election_raft._consensus.
 *
 * There is one group, and no election or log: a process may get any grant at any time, even while the other process
 * has one. Every step is optional, so a process or a voter may pause for any time, while its clock runs on. The numbers
 * of ticks, requests and restarts are unlimited.
 *
 * A message that was sent stays in the network. It may therefore arrive at any later time, in any order, repeatedly,
 * or never. That also covers a request that waits at a voter. As an exception, `release` erases the responses to its
 * process. That stands for `ClaimSet.first_round`, by which the code ignores those responses when they arrive.
 *
 * The model assumes that a refusal has the effect of a lost request. It therefore omits the voter's refusals of an
 * overtaken request, of a released grant, and of a grant that is older than the committed one. In the code, a response
 * that refuses a group still extends the lease that groups share. `_keep_promises` takes the refused group off that
 * lease, and the test `shares` in `_update_separate_sets` keeps it off while the refusal is valid.
 *
 * Code: .promise.holder_side:Holder._keep_promises
 * Code: .promise.holder_side:Holder._update_separate_sets
 *
 * Only voters restart. A holder that restarts is a new process, whose round numbers begin again. The model assumes that
 * a response to the old process never counts for the new one.
 *
 * Code: .values.messages:PromiseResponse.is_for
 */

#define VOTERS 3
#ifndef GRANTS
#define GRANTS 2  /* for each process, numbered from 1; at most 3 */
#endif
#ifndef TICKS
#define TICKS 2   /* in one promise */
#endif

/* -DWITHOUT=NAME removes one of these rules. Spin must then find two holders. */
#define DRIFT_FACTOR         1
#define SILENCE_AFTER_START  2
#define LEASE_FROM_REQUEST   3
#define REFUSE_OTHERS        4
#define DOWN_BEFORE_RELEASE  5
#define IGNORE_OLD_RELEASE   6
#define IGNORE_OLD_RESPONSE  7
#define REFUSE_OLD_REQUEST   8
#define NO_REUSE_OF_GRANT    9
#ifndef WITHOUT
#define WITHOUT 0
#endif
#define RULE(name) (WITHOUT != name)

/*
 * Steps happen at whole ticks of real time. A timer is the number of ticks until it ends, rounded up.
 *
 * Each clock has the worst rate for safety, which covers all rates between SLOW and FAST. A voter's clock is FAST,
 * because a slower one only makes the voter refuse for longer. A holder's clock is SLOW, because a faster one only
 * ends the lease sooner, as `take_down` does. Rates and ratios are in thousandths.
 *
 * With TICKS = 2, a promise and a lease both last 2 ticks. Without the drift factor, the lease lasts 3 ticks. With
 * TICKS = 3, both last 3 ticks, and the lease lasts 4 ticks without the factor.
 *
 * Code: .promise.holder_side:Holder._lease_seconds
 */
#define SLOW 917
#define FAST 1083
#define CLOCK_RATIO 1200
#define RATIO (RULE(DRIFT_FACTOR) -> CLOCK_RATIO : 1000)
#define DIVIDE_UP(a, b) (((a) + (b) - 1) / (b))
#define PROMISE TICKS
#define LEASE   DIVIDE_UP(PROMISE * FAST * 1000, SLOW * RATIO)

typedef Process {
    byte grant;            /* of its claim; 0 without a claim */
    byte round;            /* timer: the lease that its newest request can yield */
    byte up;               /* timer: its addresses answer, at most until the fence blocks them at the lease's end */
    byte requests;         /* in the network: a bit for each grant that it has requested */
    byte releases;         /* in the network: a bit for each grant that it has released */
    byte response[VOTERS]  /* in the network: for each voter, the timer of its response with the longest lease */
}

typedef Voter {
    byte silence;  /* timer */
    byte promise;  /* timer */
    byte to;       /* the process that has the promise; 0 without a promise */
    byte grant     /* of the promise; 0 without a promise */
}

Process process[2];
Voter voter[VOTERS];
byte i = VOTERS;  /* for loops; it has this value between steps, so it adds no states */

#define P           process[p]
#define V           voter[v]
#define HOLDS(p)    (process[p].up > 0)
#define HAS(set, g) ((set >> g) & 1)
#define MAX(a, b)   (a > b -> a : b)
#define MIN(a, b)   (a < b -> a : b)
#define MEDIAN(t)   MAX(MIN(t[0], t[1]), MIN(MAX(t[0], t[1]), t[2]))

/* ---- The holder's side: process p, grant g ---- */

/*
 * The lease counts from before the request is sent.
 *
 * Code: .promise.holder_side:Holder.ask
 * Code: .promise.replies:Replies.start_round
 */
inline ask() {
    printf("process %d asks under grant %d\n", p, P.grant);
    P.round = LEASE;
    P.requests = P.requests | (1 << P.grant)
}

/*
 * A process claims a grant, unless it has released that grant or a newer one. If it has a claim already, it continues
 * under the other grant, and keeps its promises.
 *
 * Code: .promise.holder_side:Holder.place
 * Code: .promise.holder_side:Holder._continue_under
 */
#define MAY_CLAIM(g) (g <= GRANTS && g != P.grant && ((P.releases >> g) == 0 || !RULE(NO_REUSE_OF_GRANT)))
inline claim(g) {
    P.grant = g;
    ask()
}

/*
 * Responses arrive. The process holds the group for as long as two of the three responses allow. In the code, a
 * group normally has the shared lease. A group that is new or refused has a lease of its own.
 *
 * Code: .promise.holder_side:Holder.answer
 * Code: .promise.replies:Replies.find_shared_end
 * Code: .promise.replies:Replies.find_lease_end
 */
#define MAY_HOLD (P.grant && MEDIAN(P.response) > P.up)
inline hold() {
    P.up = (RULE(LEASE_FROM_REQUEST) -> MEDIAN(P.response) : LEASE);
    printf("process %d receives responses, and holds for %d ticks\n", p, P.up);
    assert(!(HOLDS(0) && HOLDS(1)))
}

inline take_down() {
    printf("process %d takes its addresses down\n", p);
    P.up = 0
}

/*
 * A process releases its grant only when its addresses are down.
 *
 * Code: kubevip._runtime.leadership.campaign:Campaign.run
 * Code: kubevip_election_raft._releases:Releases._wait_for_groups
 * Code: .promise.holder_side:Holder.release
 *
 * No response to an earlier request counts for a later claim, whenever it arrives.
 *
 * Code: .promise.claimed:ClaimSet.was_requested_in
 */
#define MAY_RELEASE (P.grant && (!HOLDS(p) || !RULE(DOWN_BEFORE_RELEASE)))
inline release() {
    printf("process %d releases grant %d\n", p, P.grant);
    for (i : 0 .. VOTERS - 1) {
        P.response[i] = (RULE(IGNORE_OLD_RESPONSE) -> 0 : P.response[i])
    }
    P.releases = P.releases | (1 << P.grant);
    P.grant = 0;
    P.round = 0
}

proctype run_process(byte p) {
    do
    :: d_step { MAY_CLAIM(1) -> claim(1) }
    :: d_step { MAY_CLAIM(2) -> claim(2) }
    :: d_step { MAY_CLAIM(3) -> claim(3) }
    :: d_step { P.grant -> ask() }
    :: d_step { MAY_HOLD -> hold() }
    :: d_step { HOLDS(p) -> take_down() }
    :: d_step { MAY_RELEASE -> release() }
    od
}

/* ---- The voter's side: voter v receives a message of process p about grant g ---- */

inline end_promise(v) {
    voter[v].promise = 0;
    voter[v].to = 0;
    voter[v].grant = 0
}

/*
 * A voter refuses a request while it is silent, while the other process has its promise, and while the sender has its
 * promise under a newer grant.
 *
 * Code: .promise.voter_side:Promises._find_refusal_seconds
 */
#define IS_SILENT   (RULE(SILENCE_AFTER_START) && V.silence)
#define IS_TAKEN    (RULE(REFUSE_OTHERS) && V.promise && V.to != p)
#define IS_OUTDATED (RULE(REFUSE_OLD_REQUEST) && V.promise && V.to == p && g < V.grant)
#define MAY_PROMISE (!IS_SILENT && !IS_TAKEN && !IS_OUTDATED)

/*
 * A promise counts from the receipt of the request.
 *
 * Code: .promise.voter_side:Promises._evaluate_request
 * Code: .promise.voter_side:Promises._renew
 *
 * The response counts only if the request belongs to the current claim. Of those requests, the newest one yields the
 * longest lease, so it covers the others.
 *
 * Code: .promise.claimed:ClaimSet.was_requested_in
 */
inline give_promise(p, g) {
    printf("voter %d promises to process %d under grant %d\n", v, p, g);
    V.promise = PROMISE;
    V.to = p;
    V.grant = g;
    P.response[v] = (g == P.grant -> P.round : P.response[v])
}

/*
 * A release ends only a promise to its sender, and no promise under a newer grant.
 *
 * Code: .promise.voter_side:Promises.release
 */
#define MAY_END (V.promise && V.to == p && (g >= V.grant || !RULE(IGNORE_OLD_RELEASE)))
inline accept_release(p, g) {
    printf("voter %d accepts the release of grant %d by process %d\n", v, g, p);
    end_promise(v)
}

/*
 * A voter that restarts forgets its promise, and is silent for the length of a promise.
 *
 * Code: .state.voter:Voter.__init__
 */
inline restart() {
    printf("voter %d restarts\n", v);
    end_promise(v);
    V.silence = PROMISE
}

inline receive(p, g) {
    if
    :: d_step { HAS(P.requests, g) && MAY_PROMISE -> give_promise(p, g) }
    :: d_step { HAS(P.releases, g) && MAY_END -> accept_release(p, g) }
    fi
}

proctype run_voter(byte v) {
    do
    :: receive(0, 1)
    :: receive(0, 2)
    :: receive(0, 3)
    :: receive(1, 1)
    :: receive(1, 2)
    :: receive(1, 3)
    :: d_step { restart() }
    od
}

/* ---- Time ---- */

#define COUNT_DOWN(timer) timer = (timer -> timer - 1 : 0)

inline tick() {
    for (i : 0 .. 1) {
        COUNT_DOWN(process[i].round);
        COUNT_DOWN(process[i].up)
    }
    for (i : 0 .. VOTERS - 1) {
        COUNT_DOWN(process[0].response[i]);
        COUNT_DOWN(process[1].response[i]);
        COUNT_DOWN(voter[i].silence);
        if
        :: voter[i].promise > 1 -> voter[i].promise--
        :: else -> end_promise(i)
        fi
    }
    printf("a tick passes\n")
}

init {
    atomic {
        run run_process(0);
        run run_process(1);
        run run_voter(0);
        run run_voter(1);
        run run_voter(2)
    }
    do
    :: d_step { tick() }
    od
}
