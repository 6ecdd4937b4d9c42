-- Embeds a client's script in the runtime, by replacing the first line of hops.lua. The script comes first, so that it
-- keeps its line numbers and cannot see the runtime's variables.
--#keep EMBEDDED
-- luacheck: ignore 211 212

local EMBEDDED = {
  -- The parameters are SHADOWED_GLOBALS in guards.lua.
  main = function(redis, server, KEYS, ARGV, pcall, xpcall, math, coroutine, _G, loadstring, load, getfenv, ...)
    PROXY_CODE()
  end,
  sha1 = PROXY_SHA1,
  specs = PROXY_SPECS, -- see keyspecs.lua
  needs_guards = PROXY_NEEDS_GUARDS,
  source = PROXY_SOURCE,
}
