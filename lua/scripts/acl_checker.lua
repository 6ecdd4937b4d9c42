-- Defines check_command(), which decides on any call. acl_preamble.lua runs this code only when it needs that.
--
-- The proxy includes only the sections that the entries and patterns below can reach.
--
-- selectors       For each ACL selector: { key patterns, channel patterns, access to all keys }.
-- entries         The entries of the commands that the script names, by command.
-- other_entries   The entries of the other commands, as lines "NAME ENTRY".
--
-- An access is 1 (read), 2 (write) or 3 (both). A list of patterns has three values per pattern: its access, a text, and
-- how many bytes of a name must equal that text, or false if the text is a Lua pattern. The field `databases` of the key
-- patterns lists the words in the prefixes of the numbered databases (see cluster/keyspace/namespace.h).
--
-- An entry has "+" or "-" for each selector, followed by five bytes for each place that has keys or channels: its kind,
-- the access it needs, and three numbers that are encoded as offsets from "M". A leading "|" means that the subcommand or
-- first argument may have an entry of its own.
local selectors, entries = { PROXY_SELECTORS }, { PROXY_ENTRIES }
local byte, sub, lower, format, find = string.byte, string.sub, string.lower, string.format, string.find

local function entry_of(command)
  --#if dynamic
  if not entries[command] and not find(command, '%s') then
    local other_entries = PROXY_OTHER_ENTRIES
    local _, name_end = find(other_entries, '\n' .. command .. ' ', 1, true)
    entries[command] = name_end and sub(other_entries, name_end + 1, find(other_entries, '\n', name_end, true) - 1)
  end
  --#end
  return entries[command]
end

-- Returns the position of the first name in a range of `args` that no pattern allows, or nil. Access 0 is for channels.
local function first_denied(patterns, access, args, first, last, step)
  for position = first, last or first, step or 1 do
    local name, allowed = args[position]
    -- Replace a number with the text that is checked, so that the server cannot format it differently.
    if type(name) == 'number' then
      name = format('%.17g', name)
      args[position] = name
    end
    if type(name) == 'string' then
      for i = 1, #patterns, 3 do
        if access == 0 or patterns[i] == 3 or patterns[i] == access then
          if patterns[i + 2] then
            allowed = sub(name, 1, patterns[i + 2]) == patterns[i + 1]
          else
            allowed = name ~= '' and find(name, patterns[i + 1])
          end
          if allowed then
            break
          end
        end
      end
      if not allowed then
        return position
      end
      --#if reserved
      -- No pattern allows the stored names of other databases, or Keyway's own keys.
      local first_byte = patterns.databases and byte(name)
      if first_byte == 123 or first_byte == 60 then -- "{" or "<"
        local _, _, database = find(name, '^.(db%w+)[}>]')
        if database and find(patterns.databases, database .. ' ', 1, true) then
          return position
        end
      elseif first_byte == 107 and (find(name, '^keyway:q?{') or find(name, '^keyway:fence:{')) then -- "k"
        return position
      end
      --#end
    end
  end
end

--#if options
-- Compares an argument with the name of an option as the server does, which stops at a NUL byte.
local function is_option(arg, option)
  return type(arg) == 'string' and lower(sub(arg, 1, #option)) == option and (byte(arg, #option + 1) or 0) == 0
end
--#end

--#if sort
-- Checks the options of SORT from `position` on. Returns what check_selector() does.
local function check_sort(selector, access, args, argc, position)
  local denied
  while position < argc do
    local arg = args[position]
    local is_by, is_get, is_store = is_option(arg, 'by'), is_option(arg, 'get'), is_option(arg, 'store')
    if is_store then
      denied = denied or first_denied(selector[1], access, args, position + 1)
    end
    -- A pattern can name any key, so it requires read access to all of them.
    if selector[3] % 2 == 0 and (is_get or is_by and find(args[position + 1], '*', 1, true)) then
      return 4, position
    end
    if selector[3] % 2 == 1 and (is_by or is_get) then
      denied = denied or first_denied(selector[1], 1, args, position + 1)
    end
    position = position + ((is_by or is_get or is_store) and 2 or 1)
  end
  return denied and 2, denied
end
--#end

-- Returns nothing if the selector allows the command's keys and channels. Otherwise, returns the reason and the position
-- of the argument. The reasons are 2 (key), 3 (channel) and 4 (pattern of SORT).
local function check_selector(selector, entry, args, argc)
  local key_patterns = selector[1]
  for place = #selectors + 1, #entry, 5 do
    local kind, denied = sub(entry, place, place)
    local access, first, offset, step = byte(entry, place + 1, place + 4)
    access, first, offset, step = access - 48, first - 76, offset - 77, step - 77 -- `first` becomes an index into `args`
    if kind == 'r' then -- a range of keys; a negative offset counts from the end
      denied = first_denied(key_patterns, access, args, first, offset < 0 and argc + 1 + offset or first + offset, step)
    --#if numkeys
    elseif kind == 'n' then -- keys that follow their number
      local last = first + offset + ((tonumber(args[first]) or 0) - 1) * step
      denied = first_denied(key_patterns, access, args, first + offset, last < argc and last or argc, step)
    --#end
    --#if set
    elseif kind == 's' then -- SET, which also reads if it has GET
      for i = 4, argc do
        if is_option(args[i], 'get') then
          access = 3
        end
      end
      denied = first_denied(key_patterns, access, args, 2)
    --#end
    --#if bitfield
    elseif kind == 'b' then -- BITFIELD, which may also write
      for i = 3, argc do
        if is_option(args[i], 'set') or is_option(args[i], 'incrby') then
          access = 3
        end
      end
      denied = first_denied(key_patterns, access, args, 2)
    --#end
    --#if channel
    elseif kind == 'c' then -- a channel
      denied = first_denied(selector[2], 0, args, 2)
      if denied then
        return 3, denied
      end
    --#end
    --#if georadius
    elseif kind == 'g' then -- the destination of GEORADIUS
      for i = 6, argc do
        if is_option(args[i], 'store') or is_option(args[i], 'storedist') then
          denied = denied or first_denied(key_patterns, access, args, i + 1)
        end
      end
    --#end
    --#if xread
    elseif kind == 'x' then -- the streams of XREAD
      while first < argc and not is_option(args[first], 'streams') do
        first = first + (is_option(args[first], 'group') and 3 or 1)
      end
      denied = first_denied(key_patterns, access, args, first + 1, first + (argc - first) / 2)
    --#end
    --#if sort
    elseif kind == 'o' then -- the options of SORT
      local reason, position = check_sort(selector, access, args, argc, first)
      if reason then
        return reason, position
      end
    --#end
    --#if copy
    elseif kind == 'd' then -- the DB option of COPY, for a user with database rules
      for i = first, argc do
        if is_option(args[i], 'db') then
          denied = i
        end
      end
    --#end
    elseif selector[3] ~= 3 then -- keys at unknown positions require full access to all keys
      denied = 0
    end
    if denied then
      return 2, denied
    end
  end
end

-- Returns the error message for a reason of check_selector(), or for reason 1, which is a denied command.
local function denial_message(reason, command, args, position)
  --#if sort
  if reason == 4 then
    local option = is_option(args[position], 'by') and 'BY' or 'GET'
    return 'ERR ' .. option .. ' option of SORT denied due to insufficient ACL permissions.'
  end
  --#end
  local actions = {
    'run this command or subcommand',
    'access at least one of the keys mentioned in the command arguments',
    'publish to the channel mentioned in the command',
  }
  -- The proxy moves this note to ACL LOG. It is in hexadecimal because an error cannot contain every byte.
  local name, note = position and (args[position] or '*') or command, ''
  for i = 1, #name < 200 and #name or 200 do
    note = note .. format('%02x', byte(name, i))
  end
  return "ERR The user executing the script can't " .. actions[reason] .. ' (denied: ' .. note .. ')'
end

-- Returns nothing if the command is allowed. Otherwise, returns the error message, and true if the command is unknown.
function check_command(args, argc)
  local command = type(args[1]) == 'string' and lower(args[1]) or ''
  local entry = entry_of(command)
  --#if subcommands
  if entry and byte(entry) == 124 then -- "|"
    local full_name = command .. '|' .. ((type(args[2]) == 'string' or type(args[2]) == 'number') and lower(args[2]) or '')
    if entry == '|' then
      command = full_name
    end
    entry = entry_of(full_name) or entry ~= '|' and sub(entry, 2)
  end
  --#end
  if not entry then
    return 'ERR Unknown Redis command called from script', true
  end
  -- Like the server, report the denial of the selector that got furthest.
  local best_reason, best_position = 1
  for i = 1, #selectors do
    if byte(entry, i) == 43 then -- "+"
      local reason, position = check_selector(selectors[i], entry, args, argc)
      if not reason then
        return
      end
      if reason > best_reason or reason == best_reason and position > best_position then
        best_reason, best_position = reason, position
      end
    end
  end
  return denial_message(best_reason, command, args, best_position)
end
