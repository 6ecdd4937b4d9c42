-- The rules of key families. They must agree with cluster/keyspace/families.c, and tests/unit/cluster/test_family.c checks that.
--
-- A family's pattern is `before`, the tag, and `after`. `tag` is nil if any text up to `after` is the tag. `open` means that
-- more may follow, `tags` that Keyway adds braces around the tag, and `first` that no earlier family can match its names.
-- A learned family has the fields of struct kw_learned instead of `tags`.

local families = PROXY_FAMILIES
local sub, byte = string.sub, string.byte
local OPEN_BRACE, CLOSE_BRACE = 123, 125

-- Returns the position of `after` if the name has the family's tag at `from`, followed by `gap` more bytes.
local function match_tag(family, name, from, gap)
  local tag, after, at = family.tag, family.after
  if tag then
    at = sub(name, from, from + #tag - 1) == tag and from + #tag + gap
  elseif byte(name, from) ~= CLOSE_BRACE then
    at = after == '' and #name + 1 or name:find(sub(after, 1, 1), from, true) or family.shapes and #name + 1
    at = at and at > from + gap and at
  end
  if family.shapes and at == #name + 1 then
    return at
  end
  return at and sub(name, at, at + #after - 1) == after and (family.open or #name == at + #after - 1) and at
end

local function stable_hash(text)
  local hash = 0
  for i = 1, #text do
    hash = (hash * 31 + byte(text, i)) % 65536
  end
  return hash
end

local function has_shape(shapes, text)
  for shape in shapes:gmatch('[^,;]+') do
    local pattern = shape:gsub('#[^:]*', '%%'):gsub('%p', { ['*'] = '.*', ['%'] = '[^:]*', ['-'] = '%-', ['.'] = '%.' })
    if (text == '' and shape == '=') or (text ~= '' and text:find('^' .. pattern .. '$')) then
      return true
    end
  end
end

-- Returns the stored name if a learned family covers the name, whose tag ends before `at`.
local function store_learned(family, name, at)
  local rest, hash_tag = sub(name, at), family.hash_tag
  local is_in_share = family.share == 255 or stable_hash(rest) % 255 < family.share
  if name:find('{', 1, true) or not has_shape(is_in_share and family.shapes or family.shapes:match(';.*') or '', rest) then
    return nil
  elseif not family.tag then
    local hash = stable_hash(sub(name, #family.before + 1, at - 1))
    hash_tag = hash_tag:gsub('.', function()
      local digit = hash % 16
      hash = (hash - digit) / 16
      return string.char(64 + digit)
    end)
  end
  return 'keyway:q{' .. hash_tag .. '}' .. name
end

-- Returns the name's family and its stored name, or nothing.
local function find_family(name)
  for _, family in ipairs(families) do
    local before = family.before
    local at = sub(name, 1, #before) == before and match_tag(family, name, #before + 1, 0)
    if at and family.shapes then
      local stored = store_learned(family, name, at)
      if stored then
        return family, stored, at
      end
    elseif at then
      return family, family.tags and before .. '{' .. sub(name, #before + 1, at - 1) .. '}' .. sub(name, at) or name, at
    end
  end
end

function to_client(stored)
  if sub(stored, 1, 9) == 'keyway:q{' then
    return sub(stored, 15)
  end
  for _, family in ipairs(families) do
    local before = family.before
    local at = family.tags and sub(stored, 1, #before) == before and byte(stored, #before + 1) == OPEN_BRACE
      and match_tag(family, stored, #before + 2, 1)
    if at and byte(stored, at - 1) == CLOSE_BRACE then
      local name = before .. sub(stored, #before + 2, at - 2) .. sub(stored, at)
      if family.first or find_family(name) == family then
        return name
      end
    end
  end
  return stored
end

-- Most names in a script have the same tag. Names that begin like the last one need no second look.
local last_head, last_stored_head

function store(name)
  if last_head and sub(name, 1, #last_head) == last_head then
    return last_stored_head .. sub(name, #last_head + 1)
  end
  local family, stored, at = find_family(name)
  if not (family and family.tags and family.first) then
    stored = stored or name
    if to_client(stored) ~= name then
      error('the key ' .. name .. ' cannot be used: a key of a family is stored under this name')
    end
  elseif family.open and (family.tag or family.after ~= '') then
    last_head, last_stored_head = sub(name, 1, at + #family.after - 1), sub(stored, 1, at + #family.after + 1)
  end
  stored_names[name] = stored
  return stored
end

--#if limits
function stream_limit(name)
  local family = find_family(name)
  return family and family.stream_maxlen
end
--#end
