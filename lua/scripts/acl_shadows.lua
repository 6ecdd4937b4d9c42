-- Follows acl_preamble.lua, and hides every name through which a script could reach the server's own `redis` table.
--
-- Each name has its own declaration, from which lua/rewrite/keyspace_preamble.c can tell that the global is out of reach.
-- lua/rewrite/acl_approval.c has the same names.
-- luacheck: ignore 211
local server = redis
local _G
local load
local loadstring
local getfenv
local setfenv;
