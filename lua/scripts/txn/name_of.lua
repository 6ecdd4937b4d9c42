-- Defines name_of(), which a script gets as tostring(). The address of a table, function or coroutine differs between
-- hops, so the first one is passed through `echo`, which journals it.

local known_names

local function name_of(...)
  local text, kind = tostring(...), type((...))
  if kind == 'string' or kind == 'number' or not string.find(text, '^%l+: 0x%x+$') then
    return text
  end
  known_names = known_names or setmetatable({}, { __mode = 'k' })
  known_names[(...)] = known_names[(...)] or echo('ECHO', text)
  return known_names[(...)]
end
