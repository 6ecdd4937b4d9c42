-- Embeds a client's script in hop.lua, by replacing the first line of that. The script comes first, so that it keeps its
-- line numbers and cannot see the other variables.
--#keep EMBEDDED
-- luacheck: ignore 211 212

local EMBEDDED = {
  -- The parameters are SHADOWED_GLOBALS in globals.lua.
  main = function(redis, server, KEYS, ARGV, pcall, xpcall, math, tostring, coroutine, _G, loadstring, load, getfenv, os, collectgarbage, gcinfo, ...)
    PROXY_CODE()
  end,
  sha1 = PROXY_SHA1,
  guards = PROXY_GUARDS,
  source = PROXY_SOURCE,
}
