-- Returns the function that runs the commands that preamble.lua does not handle itself.
--
-- A spec is the name of a handler, which may be empty, followed by the places of the keys. A place is
-- " rFIRST,LAST,STEP" for a range, where a negative LAST counts from the end, or " nCOUNT,FIRST,STEP" for keys whose
-- number is in argument COUNT. Positions are those of `args`, where the command is 1.
--
-- A handler gets the arguments with these keys already translated, and returns the reply. `args.n` is their number.

local handlers = {}

local function run(args)
  return try(unpack(args, 1, args.n))
end

local function translate(args, first, last, step)
  for i = first, last < args.n and last or args.n, step do
    args[i] = to_stored(args[i])
  end
end

--#if lookup
--#include lookup
--#end

-- Creates groups of handlers, the most frequently used first, until one has this handler.
local function handler_for(handler_name)
  --#if options
  -- Returns an argument as the server compares it with the name of an option.
  local function option(argument)
    return type(argument) == 'string' and argument:upper():match('^%Z*')
  end
  --#end
  --#if glob
  --#include glob
  --#end
  --#if publish
  --#include publish
  --#end
  --#if options
  if not handlers[handler_name] then
    --#include handlers
  end
  --#end
  --#if database
  if not handlers[handler_name] then
    --#include database
  end
  --#end
  --#if sort
  if not handlers[handler_name] then
    --#include sort
  end
  --#end
  handlers[handler_name] = handlers[handler_name] or run
  return handlers[handler_name]
end

return function(...)
  local args = { n = select('#', ...), ... }
  local spec = specs[args[1]]
  --#if lookup
  if spec == nil and type(args[1]) == 'string' then
    spec = look_up_spec(args[1]:lower())
    specs[args[1]] = spec
  end
  --#end
  if spec == true then
    translate(args, 2, 2, 1)
    return run(args)
  elseif not spec then
    return try(...)
  end
  for kind, first, second, step in spec:gmatch(' (%a)(%d+),(%-?%d+),(%d+)') do
    first, second, step = first + 0, second + 0, step + 0
    if kind == 'r' then
      translate(args, first, second < 0 and args.n + 1 + second or second, step)
    else
      translate(args, second, second + ((tonumber(args[first]) or 0) - 1) * step, step)
    end
  end
  local name = spec:match('^%a+')
  return (name and (handlers[name] or handler_for(name)) or run)(args)
end
