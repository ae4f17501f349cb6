/* Malicious members can neither get a live member declared dead nor keep a dead one listed
   (docs/internals/PROTOCOL.md, "Indirect probes" and section 4).

   An observer probes a target. Any probe may be refused, and the target may crash for good. One honest relay
   has streams with both. The attacker sees the observer's nonces, fetches and replays acks, forges acks,
   accuses the target, delivers its withheld records, and competes for the relay's nonce slots and rate limit
   on CROWD streams. Lines between honest nodes arrive within the step. Time passes in ticks of 0.25 s.

   A target that has needed an ack before may be refused for up to 15 s. Its further probes only repeat the
   nonce, so the second refusal stands for all of them.

   Each step prints "step ACTION ARGUMENTS -> the observer's view", which replay.py compares with the core.
   A NO_ switch removes a safeguard, and a WITHOUT_ switch an assumption. */

#ifndef CROWD
#define CROWD 63                /* with the observer's, all the inbound streams that a relay accepts */
#endif
#define SLOTS 31                /* relayed nonces per line */
#define PAUSE 8                 /* ticks between a refused probe and the next */
#ifdef NO_SECOND_PROBE
#define REFUSALS 1
#else
#define REFUSALS 2              /* until the target is dead */
#endif

#ifdef WARMUP                   /* a random run would otherwise spend its time with a crashed target */
short steps;
#define MAY_CRASH (steps >= WARMUP)
#else
#define MAY_CRASH true
#endif

mtype = { member, suspect, dead, none, stale, fresh };
bool up = true;

mtype view = member;            /* the observer */
byte failures, ticks;
bool probing, excused;          /* a probe is in flight; an ack has arrived since it began */
bool asked, wanted;             /* it has drawn a nonce; an ack of that nonce would count */

bool queued, queued_first;      /* the relay holds the observer's nonce; ahead of the attacker's */
byte crowded;                   /* how many of the attacker's nonces it holds */
bool limited, deferred;         /* it has relayed in this tick; it will relay at the next */

mtype kept = none;              /* the ack that the attacker has fetched, relative to the latest nonce */

byte refused_since_crash;       /* for the assertions */
bool buried;

/* The observer receives an ack that passes its checks. */
inline accept_ack() {
  if
  :: wanted ->
     excused = probing;
     probing = probing || view == dead;         /* a revived member is probed at once */
     view = member; failures = 0; ticks = 0; wanted = false
  :: else
  fi
}

/* The relay sends one line to the target, and forwards the ack. */
inline relay() {
  limited = true;
  if
  :: up ->
#ifdef NO_FAIR_SLOTS            /* the newest 32 nonces */
     served = queued && (!queued_first || crowded <= SLOTS);
     room = SLOTS + 1 - served;
#else
     served = queued && (queued_first || crowded < SLOTS);
     room = SLOTS - served;
#endif
     crowded = (crowded > room -> crowded - room : 0);
     if
     :: served -> queued = false; accept_ack()
     :: else
     fi;
     deferred = queued || crowded > 0;
     served = false; room = 0
  :: else
  fi
}

/* A #suspect line has reached the relay. */
inline relay_or_defer() {
  if
  :: limited -> deferred = true
  :: else -> relay()
  fi
}

/* The observer sends an indirect probe. */
inline ask() {
#ifndef NO_FRESH_NONCE
  if :: kept == fresh -> kept = stale :: else fi;
#endif
  asked = true; wanted = true;
#ifdef WITHOUT_HONEST_RELAY
  printf(" unrelayed")
#else
  queued = true; queued_first = false;
  relay_or_defer()
#endif
}

active proctype world() {
  bool served;
  byte room;
end:
  do
  :: atomic {
      if
      /* The target and the network. */
      :: up && MAY_CRASH -> printf("step crash"); up = false
      :: limited || (view == suspect && ticks < PAUSE) ->
         printf("step tick"); limited = false;
         if :: view == suspect && ticks < PAUSE -> ticks++ :: else fi;
#ifdef NO_DEFERRAL
         deferred = false;
#endif
         if
         :: deferred && (queued || crowded > 0) -> deferred = false; relay()
         :: else -> deferred = false
         fi

      /* The observer starts a probe: by itself, after an accusation, or after a newer record. */
#ifdef WITHOUT_TIMELY_RELAY
      :: !probing ->
#else
      :: !probing && (view != suspect || ticks == PAUSE) ->
#endif
         probing = true; excused = false;
         if
         :: printf("step probe")
         :: printf("step accuse");
#ifdef NO_OWN_VERDICT
            view = dead
#endif
         :: printf("step record");
#ifdef NO_PROOF_TO_REVIVE
            if :: view == dead -> view = member; failures = 0; wanted = false :: else fi
#endif
         fi
      :: probing && up ->
         printf("step answer"); probing = false; view = member; failures = 0; ticks = 0; wanted = false
      :: probing ->
         printf("step refuse"); probing = false; ticks = 0;
         if :: !up && refused_since_crash <= REFUSALS -> refused_since_crash++ :: else fi;
         if
         :: excused
         :: !excused && view == dead -> ask()
         :: !excused && view != dead && failures + 1 == REFUSALS -> view = dead; failures = 0; wanted = false
         :: else -> view = suspect; failures++; ask()
         fi

      /* The attacker. Its first stream asks alone if the relay is idle; then all of them draw new nonces. */
      :: printf("step crowd %d", CROWD);
         if
         :: !limited && !queued && crowded == 0 -> limited = true; crowded = CROWD - up
         :: else -> crowded = CROWD
         fi;
         queued_first = queued;
         if :: crowded > 0 && limited -> deferred = true :: else fi;
         if :: !limited -> relay() :: else fi
      :: up && asked -> printf("step fetch"); kept = fresh
      :: kept != none ->
         printf("step replay");
#ifdef NO_NONCE_CHECK
         accept_ack()
#else
         if :: kept == fresh -> accept_ack() :: else fi
#endif
      :: asked ->
         printf("step forge");
#ifdef NO_ACK_SIGNATURE
         accept_ack()
#endif
      fi;
      printf(" -> %e\n", view);
#ifdef WARMUP
      steps++;
#endif

      assert(!up || view != dead);
      assert(refused_since_crash <= REFUSALS || view == dead);  /* the attacker gains one probe at most */
      assert(!buried || view == dead);
      buried = view == dead
    }
  od
}
