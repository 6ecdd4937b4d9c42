-- Follows acl_preamble.lua, and hides every name through which a script could reach the server's own `redis` table.
-- luacheck: ignore 211
local server = redis
local _G, load, loadstring, getfenv, setfenv;
