#!lua name=keyway
-- Keyway's built-in functions. See docs/develop/functions.md for how to call them.
--
-- Every function follows these rules:
-- - It only uses the keys that it is given, so it can run on whichever node owns their slot.
-- - It takes the time from the server. Nodes replicate the writes, not the call, so replicas need not have the same clock.
-- - Temporary data has an expiry time.

--#include base

--#include board

--#include guard

--#include job

--#include limit

--#include stock
