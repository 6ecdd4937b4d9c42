-- Runs a transaction's program as far as this node can.
--
-- Each command of the program has a kind: "s" for a script, "e" for a command that needs emulation, and "r" or "w" for
-- one that reads or writes a single slot. A run of single-slot commands is executed together, like one script.

-- Runs the command at `index`, or the run of single-slot commands that starts there. Returns a list of replies.
local function run_next(index)
  local kind, frame = sub(program.kinds, index, index), program.frames[index]
  if kind == 's' then
    local keys, args, read_only, sha1 = split_script_call(KEYS[1] and ARGV or parse_frame(frame), KEYS[1] and 5 or 1)
    return { { run_script(program.scripts[sha1], declare(keys), args, read_only) } }
  elseif kind == 'e' then
    return { (commands or load_commands()).run_emulated_frame(frame) }
  end
  return (commands or load_commands()).run_single_slot_frames(index)
end

-- Runs commands until one is suspended, and returns the replies of those that have finished.
local function run_program()
  local replies = {}
  while #replies < #program.frames do
    open_journal(segments)
    segments = nil
    local succeeded, results = pcall(run_next, #replies + 1)
    close_journal()
    if hop.failure or not (succeeded or hop.suspended) then
      results = { { hop.failure or { err = 'ERR ' .. tostring(results) } } }
      hop.failure, hop.suspended, hop.wanted = nil, false, nil
    end
    if hop.suspended then
      break
    end
    for _, reply in ipairs(results) do
      replies[#replies + 1] = reply
    end
  end
  return replies
end
