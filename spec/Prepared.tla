------------------------------ MODULE Prepared ------------------------------
(***************************************************************************)
(* Replays one recorded run of the real code, and then searches Model.tla  *)
(* from the state that the run has reached. This gets to situations that   *)
(* are too many steps away for a search from the first state.              *)
(***************************************************************************)
EXTENDS Model, Trace

IsReplaying == line < Len(Runs[run].lines)

\* Replaces Become. The recorded run has its own steps for saves.
BecomeAfterReplay(n, s, now, later) ==
    IF IsReplaying THEN Defer(n, s, now, later) ELSE BecomeOrSave(n, s, now, later)

PreparedInit == TraceInit /\ left = Budget

PreparedStep == IF IsReplaying THEN TraceStep /\ UNCHANGED left
                ELSE Step /\ UNCHANGED <<run, line>>

PreparedView == <<line, View>>
=============================================================================
