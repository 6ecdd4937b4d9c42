-- The steps of a transaction that runs in hops: one with scripts, or with commands that span slots.
--
-- A node keeps nothing between two calls of a script, so Lua creates each function again whenever execution reaches its
-- definition. That costs more than the rest of a typical step. Parts that are not always needed are therefore included at
-- the place where they are used.

-- This must be the first line of code, because embedded.lua replaces it.
local EMBEDDED = { specs = {} }

--#include constants
--#include direct
--#include locks
--#include parse_frame
--#include keys

local LOOP_HOPS = 12 -- after this many, a script is treated as a loop; see loops.lua

local program -- the kinds and the frames of the commands, and their scripts by SHA1
local segments -- the journal of the first command, as the logs of the earlier hops

--#include results

if not KEYS[1] then
  read_request()
  for i = 1, #request.keys do
    slot_by_tag[request.keys[i]] = request.key_slots[i]
  end
  request.max_bytes = next_arg()
  program = { kinds = next_arg(), frames = next_list(), scripts = {} }
  for _ = 1, next_arg() do
    local sha1, source = next_arg(), next_arg()
    program.scripts[sha1] = sha1 == EMBEDDED.sha1 and EMBEDDED or { sha1 = sha1, source = source }
  end
end

-- Each step returns if it cannot run. Otherwise, it defines how to turn the commands' replies into its own.
local finish
if KEYS[1] then
  --#include step_forwarded
elseif request.step == 'begin' then
  --#include step_begin
elseif request.step == 'hop' then
  --#include step_hop
else
  --#include step_read
end

local replies
if request.lone_script and has_fast_path and not (segments and segments[LOOP_HOPS]) then
  --#include lone_script
end
if not replies then
  -- Lua finds each variable that a new function captures with a linear search. The nesting keeps these searches short.
  local function run_in_full_runtime()
    --#include journal
    --#include sandbox
    --#include program
    return run_program()
  end
  replies = run_in_full_runtime()
end

local reply = not KEYS[1] and hop.refusal or finish(replies)
if hop.resp == 3 and program.kinds == 's' then
  redis.setresp(3) -- affects how the server converts booleans
end
return reply
