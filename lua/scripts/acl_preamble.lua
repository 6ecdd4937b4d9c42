-- Replaces `redis` with a table that enforces the caller's ACL. See lua/rewrite/acl_preamble.h.
--
-- A node creates every function and table again on each run. The proxy therefore compiles the common calls into
-- comparisons with constants: those of a command that the script names, with at most one key or channel. This shortcut
-- can only allow a call. acl_checker.lua decides on all others, and is set up on the first of them.
--
-- This is a security boundary. The code must never expose `native`, and never rely on anything that the script could have
-- replaced. The server's globals and libraries are read-only. The methods of strings are not, and neither are the names
-- that txn/redis_api.lua turns into variables, such as `math` and `KEYS`.
--
-- `find` keeps its name, because it appears in Lua's errors about invalid arguments.
--#keep find
-- luacheck: ignore 311/redis
local redis = redis
do
  -- The server's table, and the last name that the shortcut has allowed.
  local native = redis
  local known_name, known_rule

  -- Replaces itself on the first call.
  local function check_command(first_args, first_argc)
    --#include acl_checker
    return check_command(first_args, first_argc)
  end

  redis = {
    --#each function
    [PROXY_FUNCTION] = function(...) -- call or pcall
      local command, name = ...
      -- A rule stands for the patterns that allow the command's key or channel. Rule 0 is for commands that have neither.
      local rule =
        --#each command
        command == PROXY_COMMAND and
        --#if variadic
        select('#', ...) == 2 and
        --#end
        PROXY_COMMAND_RULE or
        --#end
        nil

      local reply
      if rule and (rule == known_rule and name == known_name or rule == 0 or type(name) == 'string' and (
        --#each pattern
        (
          --#each rule
          rule == PROXY_PATTERN_RULE or
          --#end
          false
        )
        --#if exact
        and name == PROXY_PATTERN
        --#end
        --#if prefix
        and string.sub(name, 1, PROXY_PREFIX_LENGTH) == PROXY_PATTERN
        --#end
        --#if glob
        and name ~= '' and string.find(name, PROXY_PATTERN)
        --#end
        or
        --#end
        false
      )
      --#if reserved
      -- Leave out every name that could belong to another database or to Keyway.
      and string.sub(name, 2, 3) ~= 'db' and string.sub(name, 1, 7) ~= 'keyway:'
      --#end
      ) then
        known_name, known_rule = name, rule
        reply = native.pcall(...)
      else
        local args = { ... }
        local argc = select('#', ...)
        local message = argc > 0 and check_command(args, argc)
        reply = message and { err = message } or native.pcall(unpack(args, 1, argc))
      end

      --#if raises
      if reply and type(reply) == 'table' and reply.err then
        -- The server adds the line that raises the error. Substitute the caller's.
        local _, _, line = string.find(select(2, pcall(error, '', 3)), ':(%d+):')
        setmetatable(reply, {
          __newindex = function(failure, field, value)
            rawset(failure, field, field == 'line' and line or value)
          end,
        })
        error(reply)
      end
      --#end
      return reply
    end,
    --#end

    --#if dynamic
    acl_check_cmd = function(...)
      local message, is_unknown = check_command({ ... }, select('#', ...))
      if is_unknown then
        error({ err = 'ERR Invalid command passed to redis.acl_check_cmd()' })
      end
      return not message
    end,
    --#end

    PROXY_HARMLESS_FIELDS -- those that the script mentions
  }
end
