-- Lua rounds an integer beyond 2^53, and cannot return one. Such a reply therefore leaves the script as a status, which
-- proxy/locks/token_gate.c turns back into integers: "KW.EXACT 5", or "KW.EXACT* 5 nil 7" for a list.

local function is_rounded(reply)
  return type(reply) == 'number' and math.abs(reply) >= 2 ^ 53
end

local function exact_list(words)
  return { ok = 'KW.EXACT* ' .. table.concat(words, ' ') }
end
