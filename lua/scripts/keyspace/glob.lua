-- Converts a glob-style pattern to a Lua pattern.
local function convert_glob(glob)
  local parts, at = { '^' }, 1

  local function literal()
    at = at + (glob:sub(at, at) == '\\' and at < #glob and 2 or 1)
    return (glob:sub(at - 1, at - 1):gsub('%p', '%%%0'):gsub('%z', '%%z'))
  end

  local function class()
    local negated, members = glob:sub(at + 1, at + 1) == '^', ''
    at = at + (negated and 2 or 1)
    while at <= #glob and glob:sub(at, at) ~= ']' do
      local low, high = glob:match('^([^\\])%-(.)', at)
      if low then
        for code = math.min(low:byte(), high:byte()), math.max(low:byte(), high:byte()) do
          members = members .. string.char(code):gsub('%p', '%%%0'):gsub('%z', '%%z')
        end
        at = at + 3
      else
        members = members .. literal()
      end
    end
    at = at + 1
    return members == '' and (negated and '.' or '[^%z%Z]') or (negated and '[^' or '[') .. members .. ']'
  end

  while at <= #glob do
    local wildcard = glob:match('^%*+', at) or glob:match('^%?', at)
    at = at + #(wildcard or '')
    parts[#parts + 1] = wildcard == '?' and '.' or wildcard and '.*' or glob:sub(at, at) == '[' and class() or literal()
  end
  return table.concat(parts) .. '$'
end
