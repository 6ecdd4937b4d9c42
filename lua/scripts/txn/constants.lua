-- cluster/txn/scripts.c fills in these strings.
-- Some parts are included in several places, and inner blocks reuse names.
-- luacheck: ignore 211 231 43.

-- The hash tags of slots 0 to 127, followed by those of the multiples of 128. See slots.lua.
local SLOT_TAGS = 'PROXY_SLOT_TAGS'
-- The prefixes of the stored key names in databases 1 to 15.
local DATABASE_PREFIXES = 'PROXY_DATABASE_PREFIXES'
