-- The line in front of a client's script that translates key names in Lua. See lua/rewrite/keyspace_preamble.h.
--
-- The build minifies this file to one line. For each script, the proxy then selects the "#if" sections that the script
-- can need and fills in the PROXY_ values. A node creates every function again on each run, so only the common calls are
-- set up in advance: commands with one key. commands.lua handles the rest on demand.
--
-- The sections for different kinds of databases define the same names.
-- luacheck: ignore 211 231 311 411 431, globals KEYS ARGV

local redis = (function()
  local try, type, KEYS = redis.pcall, type, KEYS
  -- `specs` maps command names to true (one key, in the first argument), false (no keys), 'all' (only keys), or a
  -- spec of commands.lua.
  local select, specs = select, PROXY_SPECS

  --#if publish
  local subscribers = ARGV[1] and ARGV[#ARGV]:match('^%z%zkeyway:subscribers (.*)')
  if subscribers then
    ARGV[#ARGV] = nil
  end
  --#end

  --#include keys
  local stored_names = {} -- by the client's name

  local to_stored, to_client, run_other
  --#if limits
  local stream_limit
  --#end

  -- Defines to_stored() and to_client(), which convert between the client's key names and the stored ones.
  local function load_names()
    local store
    --#if prefix
    function store(name)
      return prefix .. name
    end

    function to_client(name)
      return name:sub(1, #prefix) == prefix and name:sub(#prefix + 1) or name
    end
    --#end
    --#if families
    --#include families
    --#end

    -- Server versions differ in how they format numbers. The server rejects any other type.
    function to_stored(name)
      name = type(name) == 'number' and try('ECHO', name) or name
      return type(name) == 'string' and store(name) or name
    end
  end

  local function create_call(raises_errors)
    return function(...)
      local command, key = ...
      local spec = specs[command]
      --#if lookup
      if spec == nil and type(command) == 'string' and string.find(PROXY_COMMON_COMMANDS, ' ' .. string.lower(command) .. ' ', 1, true) then
        spec, specs[command] = true, true
      end
      --#end
      --#if prefix
      local stored = spec == true and type(key) == 'string' and prefix .. key
      --#end
      --#if families
      local stored = spec == true and stored_names[key]
      --#end
      local reply
      if stored then
        reply = try(command, stored, select(3, ...))
      elseif spec == false or key == nil and spec == true then
        reply = try(...)
      else
        if not to_stored then
          load_names()
        end
        if spec == true then
          reply = try(command, to_stored(key), select(3, ...))
        --#if commands
        elseif spec == 'all' or spec == ' r2,3,1' then -- such as DEL and LMOVE
          local args, count = { ... }, select('#', ...)
          for i = 2, spec == 'all' and count or 3 do
            args[i] = stored_names[args[i]] or to_stored(args[i])
          end
          reply = try(unpack(args, 1, count))
        else
          run_other = run_other or (function()
            --#include commands
          end)()
          reply = run_other(...)
        --#end
        end
      end
      if type(reply) ~= 'table' or not reply.err then
        return reply
      end

      if not to_client then
        load_names()
      end
      reply.err = reply.err:gsub("(key ')([^']*)", function(before, name)
        return before .. to_client(name)
      end)
      if not raises_errors then
        return reply
      end
      -- The server adds this line's number to the error, but the caller's is wanted. A call in a return statement leaves
      -- no stack frame, so the proxy supplies the lines of those statements.
      local return_lines = PROXY_RETURN_LINES
      local line = select(2, pcall(error, '', 3)):match(':(%d+):') or return_lines[command] or return_lines[1]
      local function set_field(failure, field, value)
        rawset(failure, field, field == 'line' and line or value)
      end
      error(setmetatable(reply, { __newindex = set_field }))
    end
  end

  -- The server's own pcall() must stay out of reach.
  local api = { call = create_call(true), pcall = false }
  --#if api
  api.pcall = create_call(false)
  setmetatable(api, { __index = redis, __newindex = redis, __metatable = false })
  --#end
  return api
end)()

--#if server
local server = redis
--#end
--#if globals
--#include globals
--#end
