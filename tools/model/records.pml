/* No node accepts a state that the member never signed (docs/internals/PROTOCOL.md, section 3).

   An honest subject signs records, leaves, crashes, and restarts with or without its key. An honest observer
   holds one of its records. The attacker stands for all other members: at any time it can deliver any record
   that the subject has signed, and anything that it can make without the subject's keys. Only the reply from
   the subject's own address is beyond its reach.

   Each step prints "step ACTION ARGUMENTS -> the observer's view", which replay.py compares with the core.
   A NO_ switch removes a safeguard. ALWAYS_LISTED asserts more than the protocol guarantees. */

#ifndef RECORDS
#define RECORDS 6               /* how many records the subject signs; a record is named by its incarnation */
#endif
#define ATTACKER_KEY 0

byte key[RECORDS + 1];          /* the key that signed each record */
bool leaving[RECORDS + 1];
byte latest = 1;                /* the subject's latest record */
byte first = 1;                 /* the first record of its current process */
byte own_key = 1;
bool up = true;

byte held = 1, held_key = 1;    /* the observer's record */
bool left, genuine = true;      /* whether it lists the subject as left; whether the subject signed the record */

inline sign(is_leaving) {
  latest++; key[latest] = own_key; leaving[latest] = is_leaving
}

#ifdef NO_KEY_CHECK
#define IS_TRUSTED(k) (k == held_key || !left)
#else
#define IS_TRUSTED(k) (k == held_key)
#endif
#ifdef NO_ORDER
#define SUPERSEDES(time) (time != held)
#else
#define SUPERSEDES(time) (time > held)
#endif
#ifdef NO_SIGNATURE
#define VERIFIES(signed_ok) true
#else
#define VERIFIES(signed_ok) signed_ok
#endif

/* The merge rules for a relayed record. `signed_ok`: its signature fits the key `k` that it names. */
inline merge(time, k, is_leaving, signed_ok, is_genuine) {
  if
  :: !(left && is_leaving) && IS_TRUSTED(k) && SUPERSEDES(time) && VERIFIES(signed_ok) ->
     held = time; held_key = k; left = left || is_leaving; genuine = is_genuine
  :: else                       /* at most a probe, which can happen at any time anyway */
  fi
}

active proctype world() {
  byte t, before, key_before;
  bool l, was_left;
  key[1] = 1;
end:
  do
  :: atomic {
      before = held; key_before = held_key; was_left = left;
      if
      :: up && latest < RECORDS -> printf("step change"); sign(false)
      :: up && latest < RECORDS -> printf("step leave"); sign(true); up = false
      :: up && latest < RECORDS -> printf("step crash"); up = false
      :: !up && latest < RECORDS ->
         if :: own_key++ :: skip fi;
         printf("step restart %d", own_key); sign(false); first = latest; up = true
      :: up -> printf("step probe"); held = latest; held_key = own_key; left = false; genuine = true
      :: select(t : 1 .. latest);
         printf("step relay %d", t); merge(t, key[t], leaving[t], true, true)
      :: select(t : 1 .. latest + 1); if :: l = true :: l = false fi;
         if
         :: printf("step forge %d %d %d", t, held_key, l); merge(t, held_key, l, false, false)
         :: printf("step impersonate %d %d", t, l); merge(t, ATTACKER_KEY, l, true, false)
         :: printf("step entry %d", t);
#ifdef NO_ENTRY_RULE
            if :: !left && t > held -> held = t; genuine = false :: else fi
#else
            skip
#endif
         fi
      fi;
      printf(" -> %d %d %d\n", held, left, genuine);

      assert(genuine);
      assert(held_key != key_before || held >= before);         /* a replay cannot roll a state back */
#ifdef ALWAYS_LISTED
      assert(!(up && left && !was_left));
#else
      /* An old leave record removes a running member only if nothing of its current process was accepted. */
      assert(!(up && left && !was_left) || before < first);
#endif
      t = 0; l = false; before = 0; key_before = 0; was_left = false
    }
  od
}
