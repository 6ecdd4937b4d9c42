-- The line in front of a client's script whose key names the module translates. See lua/rewrite/keyspace_preamble.h.
--#keep __keyspace
-- luacheck: ignore 211 231 411, globals KEYS ARGV

local __keyspace
do
  local KEYS = KEYS
  --#include keys
  --#if prefix
  __keyspace = 'KW.NAMES:=' .. prefix
  --#end
  --#if families
  __keyspace = PROXY_RULE
  --#end
end
