"""The names that no plug-in may take: those of dsgd 0.1.

This table never grows. A later name of dsgd's yields to a plug-in, which may have had it first and must keep working.
"""

RESERVED = {
    "graph": "ring path star complete grid torus hypercube binary_tree exponential exponential_undirected "
    "random_regular erdos_renyi watts_strogatz random_geometric barbell",
    "weights": "auto metropolis_hastings uniform max_degree lazy fdla fmmc",
    "schedule": "static one_peer_exponential random_matching permuted periodic",
    "gradient": "plain random_direction average_direction weight_diversity sam usam unified_sam m_sam asam "
    "fisher_sam gsam look_sam vasso ssam imb_sam csam tram rsgs",
    "source": "replicas replay stationary",
    "algorithm": "consensus adapt_then_combine combine_then_adapt centralized",
    "gossip": "once adaptive partial repeated until phases",
    "model": "linear mlp two_layer sim_bn cnn resnet8 resnet18 quadratic quadratic_regression cosine "
    "neural_lm transformer",
    "loss": "of_task",
    "task": "digits fashion_mnist cifar10 no_data held_out label_noise input_noise long_tail regression "
    "emerging_classes text xor river",
    "partition": "iid shards dirichlet by_label",
    "optimizer": "sgd projected_sgd adamw lamb",
    "learning_rate": "constant multistep cosine",
    "pretraining": "scratch pretrained",
    "metric": "consensus accuracy class_accuracy curvature sharpness smoothing merging gradient_noise "
    "equivalence landscape gauges uncertainty stability_edge drift perplexity gauss_newton features",
}
