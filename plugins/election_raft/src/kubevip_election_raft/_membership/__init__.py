"""Groups that find their members themselves: founding one, joining it, and admission by its leader."""
