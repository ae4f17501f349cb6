/* Only a recent refutation of the process that last answered the observer ends a suspicion, so malicious
   members delay a dead member's verdict by a bounded time (docs/internals/PROTOCOL.md, "Refutations").
   A refutation that the observer cannot date ends no suspicion. Both kinds make the target seem busy, and so
   do its start and a report of a new key, which a malicious member can invent at any time (KEY_REPORTS). A
   busy target gets a grace period while its host accepts connections. After a failure to connect, only a
   refutation that was signed since the first failure counts, and refusals then count like silence.

   The target may crash, and restart once with the same key. In the worst case, it signs a refutation in every
   tick and only the attacker receives them. The attacker delivers any of them at any time, forges others, and
   delays the observer's requests and their replies. Any probe may time out, before or after it has
   connected, or be refused. No recheck becomes due. A tick is 2 s.

   Each step prints "step ACTION ARGUMENTS -> the observer's view, and whether it forwarded a refutation",
   which replay.py compares with the core. A NO_ switch removes a safeguard, and a WITHOUT_ switch an
   assumption. */

#define AGE 2                   /* whole ticks within suspicion.silent_s */
#define BUSY 5                  /* ticks for which a sign of load counts */
#define UNDATED_INTERVAL 3      /* ticks between two undated refutations that count */
#define HAS_GRACE (connected && failing_since - busy < BUSY)
#define SILENT (HAS_GRACE -> 5 : 3)     /* the ticks of silence until the target is dead */
#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define NEVER (-1000)

#ifdef WARMUP                   /* a random run would otherwise spend its time with a dead target */
short steps;
#define MAY_CRASH (steps >= WARMUP / 2)
#undef TICKS
#define TICKS 100
#else
#define MAY_CRASH true
#endif
#ifndef TICKS
#define TICKS 5
#endif

mtype = { member, suspect, dead };
byte now;
bool up = true;
byte runs = 1;                  /* the target's processes so far */
byte started[3], ended[3];      /* by run: its first tick, and its latest */

mtype view = member;            /* the observer */
byte missed;                    /* ticks for which its monotonic clock stood still */
#define CLOCK (now - missed)
byte failing_since;
short connected_since = NEVER, refused_since = NEVER;
bool connected = true;          /* its last failed probe, if any, had connected */
bool firewalled;                /* a refutation has followed a failure to connect */
byte known_run;                 /* of its last first-hand reading, or 0 */
short origin;                   /* on its clock, that process started no earlier than this */
short seen = NEVER;             /* on its clock, the earliest signing time of the last accepted refutation */
short undated = NEVER;          /* on its clock, when an undated one last counted */
short busy = NEVER;             /* on its clock, the last sign of load */

short newest = -1;              /* for the assertions: the last uptime forwarded since that reading */
short overdue_since = -1;       /* the first failed probe after the last refutation expired */

inline pass(ticks) {
  now = now + ticks;
  if :: up -> ended[runs] = now :: else fi
}

inline end_suspicion() {
  failing_since = 0; connected = true; connected_since = NEVER; refused_since = NEVER
}

inline fail(has_connected, is_refused) {
  if :: view == member -> view = suspect; failing_since = CLOCK :: else fi;
  connected = has_connected;
  if :: connected && connected_since == NEVER -> connected_since = CLOCK :: else fi;
  refused_since = (is_refused -> (refused_since == NEVER -> CLOCK : refused_since) : NEVER);
  if :: overdue_since < 0 && now - ended[runs] > AGE -> overdue_since = CLOCK :: else fi;
  if
  :: CLOCK - (HAS_GRACE -> connected_since : failing_since) >= SILENT ||
     (is_refused && !firewalled && CLOCK > refused_since) ->
     view = dead; end_suspicion()
  :: else ->
     is_overdue = overdue_since >= 0 &&
       CLOCK - MAX(overdue_since, (HAS_GRACE -> connected_since : 0)) >= SILENT
  fi
}

/* The observer receives a refutation with this `signer` and `uptime`, whose signature it accepts. */
inline receive() {
#ifdef NO_READING
  if :: known_run == 0 -> known_run = signer; origin = CLOCK - uptime :: else fi;
#endif
  counts = known_run != 0 && origin + uptime <= CLOCK;
#ifdef NO_RUN_CHECK
  is_undated = known_run == 0;
#else
  is_undated = signer > known_run;
  counts = counts && signer == known_run;
#endif
#ifndef NO_AGE_CHECK
  counts = counts && CLOCK - (origin + uptime) <= AGE;
#endif
#ifndef NO_REPEAT_CHECK
  counts = counts && origin + uptime > seen;
#endif
#ifndef NO_CONNECT_RULE
  counts = counts && (connected || origin + uptime > failing_since);
#endif
  is_undated = is_undated && connected;
#ifndef NO_UNDATED_INTERVAL
  is_undated = is_undated && CLOCK - undated >= UNDATED_INTERVAL;
#endif
  if
  :: counts && view != dead -> seen = origin + uptime; forwarded = true
  :: is_undated && view != dead -> warns = true
#ifdef NO_FINAL_VERDICT
  :: counts && view == dead -> view = member
#endif
  :: else
  fi
}

active proctype world() {
  byte signer, uptime, there, back;
  bool counts, is_undated, warns, forwarded, is_forged, is_overdue, was_dead;
end:
  do
  :: atomic {
      was_dead = view == dead;
      if
      /* The target and time. */
      :: now < TICKS -> printf("step tick"); pass(1)
#ifdef SUSPENDS                 /* only the observer's wall clock advances */
      :: now < TICKS ->
         printf("step suspend"); pass(1); missed++;
#ifndef NO_SUSPEND_CHECK
         known_run = 0; origin = 0
#endif
#endif
#ifdef WITHOUT_STEADY_CLOCK
      :: now < TICKS -> printf("step stop_clocks"); pass(1); missed++
#endif
      :: up && MAY_CRASH -> printf("step crash"); up = false
      :: !up && runs == 1 ->
         printf("step restart"); up = true; runs = 2; started[2] = now; ended[2] = now; overdue_since = -1

      /* The observer's probes. The request and the reply each take up to a tick. */
      :: view != dead && (view == member || MAY_CRASH) ->
         if
         :: printf("step time_out"); d_step { fail(true, false) }
         :: printf("step lose"); d_step { fail(false, false) }
         :: printf("step refuse"); d_step { fail(false, true) }
         fi
      :: view != dead && up ->
         if :: there = 0 :: now < TICKS -> there = 1 fi;
         if :: back = 0 :: now + there < TICKS -> back = 1 fi;
         printf("step answer %d %d", there, back);
         if :: known_run != runs -> known_run = runs; origin = NEVER :: else fi;
#ifdef NO_EARLY_BOUND           /* as if the uptime had been read when the reply arrived */
         origin = started[runs] - missed + back;
#else
         origin = (started[runs] - missed - there > origin -> started[runs] - missed - there : origin);
#endif
         pass(there + back);
         view = member; end_suspicion(); firewalled = false; busy = MAX(busy, origin); newest = -1

      /* The attacker. */
      :: if :: signer = runs :: signer = 1 fi;
         uptime = ended[signer] - started[signer];
         do :: uptime > 0 -> uptime-- :: break od;
         printf("step replay %d %d", signer, uptime);
         d_step { receive() }
      :: signer = runs; uptime = now - started[runs]; is_forged = true;
         printf("step forge %d %d", signer, uptime);
#ifdef NO_SIGNATURE
         d_step { receive() }
#endif
#ifdef KEY_REPORTS
      :: view != dead -> printf("step report_key"); busy = CLOCK
#endif
      fi;
      d_step {
        if :: forwarded -> view = member :: else fi;
        printf(" -> %e %d\n", view, forwarded || warns);
#ifdef WARMUP
        steps++;
#endif

        if
        :: forwarded ->
           assert(!is_forged && now - (started[signer] + uptime) <= AGE);
           assert(signer == known_run && uptime > newest && (connected || seen > failing_since));
           if :: connected_since != NEVER || !connected -> firewalled = !connected :: else fi;
           end_suspicion(); busy = CLOCK; newest = uptime
        :: warns ->
           assert(!is_forged && known_run != runs && CLOCK - undated >= UNDATED_INTERVAL);
           undated = CLOCK; busy = CLOCK
        :: else
        fi;
        assert(!is_overdue);      /* the attacker gains AGE ticks, and a longer SILENT */
        assert(!was_dead || view == dead);
        if                        /* fewer states */
        :: view == dead ->
           seen = NEVER; undated = NEVER; busy = NEVER; firewalled = false; newest = -1; overdue_since = -1
        :: view != dead && CLOCK - undated >= UNDATED_INTERVAL -> undated = NEVER
        :: else
        fi;
        signer = 0; uptime = 0; there = 0; back = 0;
        counts = false; is_undated = false; warns = false;
        forwarded = false; is_forged = false; was_dead = false
      }
    }
  od
}
