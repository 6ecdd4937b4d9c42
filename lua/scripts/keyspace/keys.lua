-- Gives KEYS the client's names, and removes the additional arguments that lua/rewrite/keyspace_preamble.h describes.

--#if whole
local prefix = KEYS[#KEYS]
KEYS[#KEYS] = nil
--#end
--#if spread
local prefix = KEYS[1] and KEYS[1]:match('^<%w+>') or table.remove(ARGV)
--#end
--#if prefix
local sub, name_start = string.sub, #prefix + 1
for i = 1, #KEYS do
  KEYS[i] = sub(KEYS[i], name_start)
end
--#end
--#if families
--#if not served
local ARGV = ARGV
local last_argument = #ARGV - #KEYS
for i = 1, #KEYS do
  KEYS[i], ARGV[last_argument + i] = ARGV[last_argument + i], nil
end
--#end
--#end
