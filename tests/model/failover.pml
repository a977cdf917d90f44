/*
 * Shows that the model of the promise rule is not safe merely because no process ever holds the group.
 *
 * Spin must find a run in which process 0 holds while START is true, and process 1 holds later, with MEANWHILE true
 * in between.
 */

#include "promise.pml"

#if defined(AFTER_EXPIRY)
#define START     true
#define MEANWHILE (!process[0].releases && !voter[0].silence && !voter[1].silence && !voter[2].silence)
#elif defined(AFTER_RESTART)
#define START     (voter[0].silence && voter[1].silence && voter[2].silence)
#define MEANWHILE (!process[0].releases)
#elif defined(AFTER_RELEASE)
#define START     (voter[2].promise == PROMISE)
#define MEANWHILE (voter[2].promise == PROMISE)  /* a tick would end that, so no promise expires */
#endif

never {
    do
    :: true
    :: HOLDS(0) && START -> break
    od;
    do
    :: MEANWHILE
    :: MEANWHILE && HOLDS(1) -> break
    od
}
