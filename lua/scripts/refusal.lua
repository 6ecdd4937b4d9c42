-- Returns the error of a call that one server would run, but Keyway does not. In a hop, the module takes this ECHO as a
-- request to undo and reject the script (module/txn/program/hop_call.c). Anywhere else, the script gets the error.
local function refuse(native_call, message)
  native_call('ECHO', 'keyway:{refusal}' .. message)
  return { err = 'ERR ' .. message }
end
