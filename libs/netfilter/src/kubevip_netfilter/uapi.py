"""Numbers of the nf_tables netlink interface, under the names that the kernel gives them.

They come from the headers in include/uapi/linux, mostly netfilter/nf_tables.h. Only those that kubevip uses are here.
"""

# enum nft_registers
NFT_REG_VERDICT = 0
NFT_REG_1 = 1

# enum nft_list_attributes
NFTA_LIST_ELEM = 1

# enum nft_hook_attributes
NFTA_HOOK_HOOKNUM = 1
NFTA_HOOK_PRIORITY = 2

# enum nft_table_flags
NFT_TABLE_F_DORMANT = 1

# enum nft_table_attributes
NFTA_TABLE_NAME = 1
NFTA_TABLE_FLAGS = 2
NFTA_TABLE_HANDLE = 4

# enum nft_chain_attributes
NFTA_CHAIN_TABLE = 1
NFTA_CHAIN_NAME = 3
NFTA_CHAIN_HOOK = 4
NFTA_CHAIN_POLICY = 5
NFTA_CHAIN_USE = 6
NFTA_CHAIN_TYPE = 7

# enum nft_rule_attributes
NFTA_RULE_TABLE = 1
NFTA_RULE_CHAIN = 2
NFTA_RULE_HANDLE = 3
NFTA_RULE_EXPRESSIONS = 4

# enum nft_set_desc_attributes
NFTA_SET_DESC_SIZE = 1
NFTA_SET_DESC_CONCAT = 2

# enum nft_set_field_attributes
NFTA_SET_FIELD_LEN = 1

# enum nft_set_attributes
NFTA_SET_TABLE = 1
NFTA_SET_NAME = 2
NFTA_SET_FLAGS = 3
NFTA_SET_KEY_TYPE = 4
NFTA_SET_KEY_LEN = 5
NFTA_SET_DATA_TYPE = 6
NFTA_SET_DESC = 9
NFTA_SET_ID = 10
NFTA_SET_TIMEOUT = 11
NFTA_SET_USERDATA = 13
NFTA_SET_EXPR = 17

# enum nft_set_elem_flags
NFT_SET_ELEM_INTERVAL_END = 1

# enum nft_set_elem_attributes
NFTA_SET_ELEM_KEY = 1
NFTA_SET_ELEM_DATA = 2
NFTA_SET_ELEM_FLAGS = 3
NFTA_SET_ELEM_TIMEOUT = 4
NFTA_SET_ELEM_EXPIRATION = 5
NFTA_SET_ELEM_EXPR = 7
NFTA_SET_ELEM_KEY_END = 10

# enum nft_set_elem_list_attributes
NFTA_SET_ELEM_LIST_TABLE = 1
NFTA_SET_ELEM_LIST_SET = 2
NFTA_SET_ELEM_LIST_ELEMENTS = 3

# enum nft_data_attributes
NFTA_DATA_VALUE = 1
NFTA_DATA_VERDICT = 2

# enum nft_verdict_attributes
NFTA_VERDICT_CODE = 1
NFTA_VERDICT_CHAIN = 2

# enum nft_expr_attributes
NFTA_EXPR_NAME = 1
NFTA_EXPR_DATA = 2

# enum nft_immediate_attributes
NFTA_IMMEDIATE_DREG = 1
NFTA_IMMEDIATE_DATA = 2

# enum nft_bitwise_attributes
NFTA_BITWISE_SREG = 1
NFTA_BITWISE_DREG = 2
NFTA_BITWISE_LEN = 3
NFTA_BITWISE_MASK = 4
NFTA_BITWISE_XOR = 5

# enum nft_cmp_ops
NFT_CMP_EQ = 0

# enum nft_cmp_attributes
NFTA_CMP_SREG = 1
NFTA_CMP_OP = 2
NFTA_CMP_DATA = 3

# enum nft_range_ops
NFT_RANGE_EQ = 0

# enum nft_range_attributes
NFTA_RANGE_SREG = 1
NFTA_RANGE_OP = 2
NFTA_RANGE_FROM_DATA = 3
NFTA_RANGE_TO_DATA = 4

# enum nft_lookup_attributes
NFTA_LOOKUP_SET = 1
NFTA_LOOKUP_SREG = 2
NFTA_LOOKUP_DREG = 3
NFTA_LOOKUP_FLAGS = 5

# enum nft_dynset_attributes
NFTA_DYNSET_SET_NAME = 1
NFTA_DYNSET_OP = 3
NFTA_DYNSET_SREG_KEY = 4
NFTA_DYNSET_TIMEOUT = 6

# enum nft_payload_csum_types
NFT_PAYLOAD_CSUM_INET = 1

# enum nft_payload_csum_flags
NFT_PAYLOAD_L4CSUM_PSEUDOHDR = 1

# enum nft_payload_attributes
NFTA_PAYLOAD_DREG = 1
NFTA_PAYLOAD_BASE = 2
NFTA_PAYLOAD_OFFSET = 3
NFTA_PAYLOAD_LEN = 4
NFTA_PAYLOAD_SREG = 5
NFTA_PAYLOAD_CSUM_TYPE = 6
NFTA_PAYLOAD_CSUM_OFFSET = 7
NFTA_PAYLOAD_CSUM_FLAGS = 8

# enum nft_hash_attributes
NFTA_HASH_SREG = 1
NFTA_HASH_DREG = 2
NFTA_HASH_LEN = 3
NFTA_HASH_MODULUS = 4
NFTA_HASH_SEED = 5

# enum nft_meta_attributes
NFTA_META_DREG = 1
NFTA_META_KEY = 2
NFTA_META_SREG = 3

# enum nft_ct_keys
NFT_CT_STATUS = 2

# enum nft_ct_attributes
NFTA_CT_DREG = 1
NFTA_CT_KEY = 2
NFTA_CT_DIRECTION = 3

# enum nft_counter_attributes
NFTA_COUNTER_PACKETS = 2

# enum nft_reject_types
NFT_REJECT_ICMP_UNREACH = 0

# enum nft_reject_attributes
NFTA_REJECT_TYPE = 1
NFTA_REJECT_ICMP_CODE = 2

# enum nft_nat_types
NFT_NAT_SNAT = 0
NFT_NAT_DNAT = 1

# enum nft_nat_attributes
NFTA_NAT_TYPE = 1
NFTA_NAT_FAMILY = 2
NFTA_NAT_REG_ADDR_MIN = 3
NFTA_NAT_REG_ADDR_MAX = 4
NFTA_NAT_REG_PROTO_MIN = 5
NFTA_NAT_FLAGS = 7

# enum nft_masq_attributes
NFTA_MASQ_FLAGS = 1

# enum nft_dup_attributes
NFTA_DUP_SREG_ADDR = 1

# enum nft_gen_attributes
NFTA_GEN_ID = 1

# enum nft_fib_attributes
NFTA_FIB_DREG = 1
NFTA_FIB_RESULT = 2
NFTA_FIB_FLAGS = 3

# enum nft_fib_result
NFT_FIB_RESULT_ADDRTYPE = 3

# enum nft_fib_flags
NFTA_FIB_F_SADDR = 1
NFTA_FIB_F_DADDR = 2

# enum nft_ng_attributes
NFTA_NG_DREG = 1
NFTA_NG_MODULUS = 2
NFTA_NG_TYPE = 3

# enum nft_ng_types
NFT_NG_RANDOM = 1

# netfilter/nf_tables_compat.h: enum nft_match_attributes
NFTA_MATCH_NAME = 1
NFTA_MATCH_INFO = 3

# enum nf_inet_hooks
NF_INET_PRE_ROUTING = 0
NF_INET_LOCAL_IN = 1
NF_INET_FORWARD = 2
NF_INET_LOCAL_OUT = 3
NF_INET_POST_ROUTING = 4

# netfilter_arp.h
NF_ARP_IN = 0
NF_ARP_OUT = 1

# rtnetlink.h
RTN_LOCAL = 2

# netlink.h
NLA_F_NESTED = 32768
