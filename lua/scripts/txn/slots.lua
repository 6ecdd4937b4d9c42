-- Returns the slot with the given number. CRC16 is linear, so its tag is the XOR of three tags from SLOT_TAGS.
local function slot_with_number(number)
  local low = number % 128
  local tag = bit.bxor(
    (struct.unpack('I4', SLOT_TAGS, 1 + 4 * low)),
    (struct.unpack('I4', SLOT_TAGS, 513 + (number - low) / 32)),
    (struct.unpack('I4', SLOT_TAGS, 1))
  )
  return 'keyway:{' .. struct.pack('I4', tag) .. '}'
end
