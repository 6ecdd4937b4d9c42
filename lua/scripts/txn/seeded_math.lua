-- Gives a coroutine that calls math.randomseed() a generator of its own. Other scripts use the server's between two hops,
-- and every node must draw the same numbers. This is the server's algorithm, lrand48(), in two halves of 24 bits.

local math = (function(native)
  local HALF, MAX = 2 ^ 24, 2 ^ 31 - 1
  local high, low

  local function to_int32(value)
    value = tonumber(value)
    return ((value < 0 and native.ceil(value) or native.floor(value)) + 2 ^ 31) % 2 ^ 32 - 2 ^ 31
  end

  local function draw()
    local product = low * 0xECE66D + 0xB
    high, low = (high * 0xECE66D + low * 0x5DE + native.floor(product / HALF)) % HALF, product % HALF
    return (high * 2 ^ 7 + native.floor(low / 2 ^ 17)) % MAX / MAX
  end

  return read_only_view({
    randomseed = function(seed)
      native.randomseed(seed)
      local state = to_int32(seed) % 2 ^ 32 * 2 ^ 16 + 0x330E
      high, low = native.floor(state / HALF), state % HALF
    end,
    random = function(...)
      local number = native.random(...) -- which also checks the arguments
      local first, second = ...
      if not high then
        return number
      elseif not first then
        return draw()
      end
      local min, max = second and to_int32(first) or 1, to_int32(second or first)
      return native.floor(draw() * to_int32(max - min + 1)) + min
    end,
  }, native)
end)(math)
