-- The line in front of a client's script that translates key names. See lua/rewrite/keyspace_preamble.h.
--
-- The build minifies this file to one line. For each script, the proxy then selects the "#if" sections that the script
-- can need and fills in the PROXY_ values. A node creates every function again on each run, so only the common calls are
-- set up in advance: direct calls, and commands with one key. commands.lua handles the rest on demand.
--
-- The sections for different kinds of databases define the same names.
-- luacheck: ignore 211 231 311 411 431, globals KEYS ARGV

--#if direct
-- Direct calls use these instead of `redis` and the script's own name for redis.call. `__kw_` gives stored names.
--#keep __kw_redis __kw_
local __kw_redis, PROXY_ALIAS, __kw_ = redis, redis.call
--#end

local redis = (function()
  local try, type, KEYS = redis.pcall, type, KEYS
  --#if wrapper
  -- `specs` maps command names to true (one key, in the first argument), false (no keys), 'all' (only keys), or a
  -- spec of commands.lua.
  local select, specs = select, PROXY_SPECS
  --#end

  --#if publish
  local subscribers = ARGV[1] and ARGV[#ARGV]:match('^%z%zkeyway:subscribers (.*)')
  if subscribers then
    ARGV[#ARGV] = nil
  end
  --#end

  --#if whole
  local prefix = KEYS[#KEYS]
  KEYS[#KEYS] = nil
  --#end
  --#if spread
  local prefix = KEYS[1] and KEYS[1]:match('^<%w+>') or table.remove(ARGV)
  --#end

  local stored_names = {} -- by the client's name
  --#if prefix
  local sub, name_start = string.sub, #prefix + 1
  for i = 1, #KEYS do
    local stored = KEYS[i]
    local name = sub(stored, name_start)
    stored_names[name] = stored
    KEYS[i] = name
  end
  --#end
  --#if families
  --#if not served
  local last_argument = #ARGV - #KEYS
  for i = 1, #KEYS do
    local name = ARGV[last_argument + i]
    stored_names[name], KEYS[i], ARGV[last_argument + i] = KEYS[i], name, nil
  end
  --#end
  --#end

  --#if converters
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
  --#end

  --#if direct
  __kw_ = setmetatable(stored_names, {
    __index = function(_, name)
      --#if prefix
      if type(name) == 'string' then
        return prefix .. name
      end
      name = type(name) == 'number' and try('ECHO', name) or name
      name = type(name) == 'string' and prefix .. name or name
      --#end
      --#if families
      if not to_stored then
        load_names()
      end
      name = to_stored(name)
      --#end
      return name
    end,
  })
  --#end

  --#if wrapper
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
      local stored = spec == true and (stored_names[key] or type(key) == 'string' and prefix .. key)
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
  --#end

  -- Without a wrapper, the fields are false, so that the server's own functions stay out of reach.
  local api = { call = false, pcall = false }
  --#if wrapper
  api.call = create_call(true)
  --#end
  --#if api
  --#if wrapper
  api.pcall = create_call(false)
  --#end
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
