# hraft import flags.yaml --prefix web/flags/ --flags --prune

# A switch.
payments: on

# A percentage of the users.
discount: 25%

# A rule in flagd's format. It selects the users whose name begins with "staff-".
gift_wrap:
  state: ENABLED
  variants: {"on": true, "off": false}
  defaultVariant: "off"
  targeting:
    if: [{starts_with: [{var: targetingKey}, "staff-"]}, "on", "off"]
